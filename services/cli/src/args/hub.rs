//! Options for the Hugging Face hub: flags, and the environment variables that Python's huggingface_hub reads. An empty
//! variable counts as unset.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use checkpoint::HubOptions;

/// Access to models on the Hugging Face hub.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct HubArgs {
    /// Branch, tag or commit of a model on the hub [default: main]
    #[arg(long, value_name = "REVISION")]
    revision: Option<String>,

    /// Never use the network: a model on the hub must be in the cache [env: HF_HUB_OFFLINE]
    #[arg(long)]
    offline: bool,

    /// Folder that caches files of the hub [default: the cache of Python's huggingface_hub, ~/.cache/huggingface/hub]
    #[arg(long, value_name = "DIR")]
    cache_dir: Option<PathBuf>,

    #[arg(long, hide = true)]
    hub_home: Option<PathBuf>,

    /// Address of a hub other than the public one [env: HF_ENDPOINT]
    #[arg(long, value_name = "URL")]
    hub_endpoint: Option<String>,

    /// Token for private models; prefer the variable HF_TOKEN, because other users of the machine can see flags
    #[arg(long, value_name = "TOKEN")]
    hub_token: Option<String>,

    #[arg(long, env = "HF_HUB_ETAG_TIMEOUT", hide = true, value_parser = parse_timeout)]
    hub_etag_timeout: Option<Timeout>,

    #[arg(long, env = "HF_HUB_DOWNLOAD_TIMEOUT", hide = true, value_parser = parse_timeout)]
    hub_download_timeout: Option<Timeout>,
}

/// An access token, and the file from which it was read.
struct Token {
    text: String,
    file: Option<PathBuf>,
}

/// A timeout. Zero and an empty value select the default.
#[derive(Debug, Clone, Copy)]
struct Timeout(Option<Duration>);

fn parse_timeout(text: &str) -> Result<Timeout, String> {
    let seconds = match text.trim() {
        "" => 0,
        text => text.parse().map_err(|_| "expected a whole number of seconds".to_owned())?,
    };
    Ok(Timeout((seconds > 0).then(|| Duration::from_secs(seconds))))
}

impl Timeout {
    fn duration(self) -> Option<Duration> {
        self.0
    }
}

// === impl HubArgs ===

impl HubArgs {
    /// Returns the hub's options. Flags take precedence over the environment.
    #[expect(clippy::disallowed_methods, reason = "the CLI reads the environment here")]
    pub(crate) fn options(&self) -> HubOptions {
        self.options_in(&Environment { variable: &|name| std::env::var_os(name), home: std::env::home_dir() })
    }

    fn options_in(&self, environment: &Environment<'_>) -> HubOptions {
        let hub_home = self.hub_home.clone().or_else(|| environment.hub_home());
        let cache_dir = self.cache_dir.clone().or_else(|| environment.cache_dir(hub_home.as_deref()));
        let flag_token = self.hub_token.as_deref().and_then(trim_token).map(|text| Token { text, file: None });
        let token = flag_token.or_else(|| environment.token(hub_home.as_deref(), cache_dir.as_deref()));

        let defaults = HubOptions::default();
        HubOptions {
            endpoint: self.hub_endpoint.clone().or_else(|| environment.text("HF_ENDPOINT")),
            cache_dir,
            hash_store: environment.user_cache().map(|cache| cache.join("assay/hashes")),
            token: token.as_ref().map(|token| token.text.clone()),
            token_file: token.and_then(|token| token.file),
            revision: self.revision.clone(),
            offline: self.offline || environment.is_offline(),
            progress: true,
            timeout: self.hub_download_timeout.and_then(Timeout::duration).unwrap_or(defaults.timeout),
            metadata_timeout: self.hub_etag_timeout.and_then(Timeout::duration),
            ..defaults
        }
    }
}

/// The environment variables and the user's home directory.
struct Environment<'a> {
    variable: &'a dyn Fn(&str) -> Option<OsString>,
    home: Option<PathBuf>,
}

// === impl Environment ===

impl Environment<'_> {
    fn text(&self, name: &str) -> Option<String> {
        (self.variable)(name)?.into_string().ok().filter(|text| !text.trim().is_empty())
    }

    fn is_true(&self, name: &str) -> bool {
        self.text(name).is_some_and(|text| ["1", "on", "yes", "true"].contains(&text.to_lowercase().as_str()))
    }

    /// Returns true if the network must not be used. `TRANSFORMERS_OFFLINE` counts only if `HF_HUB_OFFLINE` is unset.
    fn is_offline(&self) -> bool {
        self.is_true(if self.text("HF_HUB_OFFLINE").is_some() { "HF_HUB_OFFLINE" } else { "TRANSFORMERS_OFFLINE" })
    }

    /// Returns a variable as a path, with `~`, `$NAME` and `${NAME}` expanded.
    fn path(&self, name: &str) -> Option<PathBuf> {
        let value = (self.variable)(name).filter(|value| !value.is_empty())?;
        // Nothing is expanded in a path that is not UTF-8.
        let Some(text) = value.to_str() else { return Some(value.into()) };

        let text = match (text.strip_prefix('~'), &self.home) {
            (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => format!("{}{rest}", home.display()),
            _ => text.to_owned(),
        };
        Some(self.expand_variables(&text).into())
    }

    /// Expands the variables in a text. Unset ones stay as written.
    fn expand_variables(&self, text: &str) -> String {
        let Some((prefix, after_dollar)) = text.split_once('$') else { return text.to_owned() };

        let braced = after_dollar.strip_prefix('{').and_then(|inside| inside.split_once('}'));
        let (name, rest) = braced.unwrap_or_else(|| {
            let ends_name = |character: char| !character.is_ascii_alphanumeric() && character != '_';
            after_dollar.split_at(after_dollar.find(ends_name).unwrap_or(after_dollar.len()))
        });

        let as_written = &text[prefix.len()..text.len() - rest.len()];
        let value = (self.variable)(name).and_then(|value| value.into_string().ok());
        format!("{prefix}{}{}", value.as_deref().unwrap_or(as_written), self.expand_variables(rest))
    }

    fn user_cache(&self) -> Option<PathBuf> {
        self.path("XDG_CACHE_HOME").or_else(|| Some(self.home.as_ref()?.join(".cache")))
    }

    /// Returns the folder in which Hugging Face's libraries keep their files.
    fn hub_home(&self) -> Option<PathBuf> {
        self.path("HF_HOME").or_else(|| Some(self.user_cache()?.join("huggingface")))
    }

    /// Returns the folder that caches the files of the hub.
    fn cache_dir(&self, hub_home: Option<&Path>) -> Option<PathBuf> {
        self.path("HF_HUB_CACHE").or_else(|| self.path("HUGGINGFACE_HUB_CACHE")).or_else(|| Some(hub_home?.join("hub")))
    }

    /// Returns the token from a variable, or from the file that `hf auth login` writes.
    fn token(&self, hub_home: Option<&Path>, cache_dir: Option<&Path>) -> Option<Token> {
        if self.is_true("HF_HUB_DISABLE_IMPLICIT_TOKEN") {
            return None;
        }

        let variables = ["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"];
        if let Some(text) = variables.into_iter().find_map(|name| trim_token(&self.text(name)?)) {
            return Some(Token { text, file: None });
        }

        let read_token = |file: PathBuf| {
            let text = trim_token(&std::fs::read_to_string(&file).ok()?)?;
            Some(Token { text, file: Some(file) })
        };
        if let Some(file) = self.path("HF_TOKEN_PATH") {
            return read_token(file);
        }
        // The crate hf-hub 0.5 keeps the token beside the cache.
        let folders = [hub_home, cache_dir.and_then(Path::parent)];
        folders.into_iter().flatten().find_map(|folder| read_token(folder.join("token")))
    }
}

/// Removes the line breaks and blanks that files and secrets add to a token.
fn trim_token(token: &str) -> Option<String> {
    let token = token.replace(['\r', '\n'], "").trim().to_owned();
    (!token.is_empty()).then_some(token)
}

#[cfg(test)]
mod tests;
