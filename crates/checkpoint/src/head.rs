//! Writes a checkpoint with another head: a folder with the backbone's files, a file with the head, and a new index.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};

use crate::directory::{CONFIG, TOKENIZER_CONFIG, is_read};
use crate::weights::{Contents, METADATA, Tensor, Weights};
use crate::{Checkpoint, Error};

/// A linear head with one output.
#[derive(Debug, Clone, Copy)]
pub struct LinearHead<'a> {
    /// The settings of a model with this head.
    pub settings: ClassifierSettings<'a>,
    /// The name of its tensor.
    pub tensor: &'a str,
    /// The weight of each feature.
    pub weight: &'a [f32],
    /// Tensors of other heads, which are removed.
    pub instead_of: &'a [String],
}

/// A padding token.
#[derive(Debug, Clone, Copy)]
pub struct Padding<'a> {
    /// The token id.
    pub id: u32,
    /// The token's text, if the tokenizer pads with another one.
    pub new: Option<&'a str>,
}

/// The settings of a new reward model that differ from those of its backbone.
#[derive(Debug, Clone, Copy)]
pub struct ClassifierSettings<'a> {
    /// The class in transformers.
    pub class: &'a str,
    /// Fields of `config.json` that belong to other heads, and are removed.
    pub other_fields: &'a [&'a str],
    /// The padding token, for a model without one. Transformers refuses batches without it.
    pub padding: Option<Padding<'a>>,
}

impl Checkpoint {
    /// Creates a folder for this checkpoint with another head. An existing folder is accepted if it has no model, or if
    /// `is_ours` says that its model may be replaced.
    ///
    /// # Errors
    /// If this checkpoint has an adapter, the folder cannot be created, or has a model that must not be replaced. This checkpoint's own folder is
    /// always refused.
    pub fn make_folder(&self, folder: &Path, is_ours: bool) -> Result<(), Error> {
        if let Some(adapter) = &self.adapter {
            let reason = "cannot replace the head of an adapter: merge it into its base first".to_owned();
            return Err(Error::Malformed { file: adapter.config.clone(), reason });
        }
        fs::create_dir_all(folder).map_err(Error::io(folder))?;
        let own = self.config.parent().and_then(|own| own.canonicalize().ok());
        let is_own = own.is_some() && own == folder.canonicalize().ok();
        if is_own || !is_ours && !checkpoint_files(folder)?.is_empty() {
            let reason = "this folder already contains a model: choose another one".to_owned();
            return Err(Error::Malformed { file: folder.to_owned(), reason });
        }
        Ok(())
    }

    /// Writes this checkpoint with another head to a folder and replaces the model that is there. Weight files without
    /// tensors of other heads are hard-linked if possible, and copied otherwise.
    ///
    /// # Errors
    /// If the checkpoint cannot be read, the folder cannot be written, or it is the checkpoint's own folder.
    pub fn with_head(&self, head: &LinearHead<'_>, folder: &Path) -> Result<(), Error> {
        self.make_folder(folder, true)?;
        // remove files that this checkpoint does not have: they would be read with it
        checkpoint_files(folder)?.iter().try_for_each(|file| remove(file))?;
        self.write_tokenizer(head.settings.padding, folder)?;
        let (files, mut index) = (self.weights.len() + 1, Map::new());
        let name = |number: usize| format!("model-{number:05}-of-{files:05}.safetensors");
        let mut size = size_of_val(head.weight) as u64;
        for (number, path) in (1..).zip(&self.weights) {
            let kept = keep(path, head, &folder.join(name(number)))?;
            size += kept.iter().map(|tensor| tensor.end - tensor.start).sum::<u64>();
            index.extend(kept.into_iter().map(|tensor| (tensor.name, name(number).into())));
        }
        write(&folder.join(name(files)), &head.file())?;
        index.insert(head.tensor.to_owned(), name(files).into());
        let index = json!({"metadata": {"total_size": size}, "weight_map": index});
        write(&folder.join("model.safetensors.index.json"), index.to_string().as_bytes())?;
        // written last: it makes the folder a checkpoint
        write(&folder.join(CONFIG), format!("{:#}\n", self.config_with(&head.settings)?).as_bytes())
    }

    /// Writes the files of this checkpoint besides its weights, for a model with one linear head and weights in f32.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn write_settings(&self, settings: &ClassifierSettings<'_>, folder: &Path) -> Result<(), Error> {
        self.write_tokenizer(settings.padding, folder)?;
        let mut config = self.config_with(settings)?;
        // the names in transformers 4 and 5
        for name in ["torch_dtype", "dtype"] {
            config.get_mut(name).into_iter().for_each(|dtype| *dtype = "float32".into());
        }
        write(&folder.join(CONFIG), format!("{config:#}\n").as_bytes())
    }

    fn write_tokenizer(&self, padding: Option<Padding<'_>>, folder: &Path) -> Result<(), Error> {
        for text in self.tokenization_files().filter(|text| *text != self.config) {
            let content = fs::read(text).map_err(Error::io(text))?;
            write(&folder.join(self.name(text)), &content)?;
        }
        if let Some(token) = padding.and_then(|padding| padding.new) {
            let mut config = self.tokenizer_config.as_deref().map(object).transpose()?.unwrap_or_default();
            config.insert("pad_token".to_owned(), token.into());
            write(&folder.join(TOKENIZER_CONFIG), format!("{:#}\n", Value::Object(config)).as_bytes())?;
        }
        Ok(())
    }

    fn config_with(&self, settings: &ClassifierSettings<'_>) -> Result<Value, Error> {
        let mut config = object(&self.config)?;
        config.retain(|field, _| !settings.other_fields.contains(&field.as_str()));
        config.insert("architectures".to_owned(), json!([settings.class]));
        config.insert("num_labels".to_owned(), 1.into());

        if let Some(padding) = settings.padding {
            // transformers reads it in the settings of the text model, if there are any
            let text_model = match config.get_mut("text_config") {
                Some(Value::Object(text_config)) => text_config,
                _ => &mut config,
            };
            text_model.insert("pad_token_id".to_owned(), padding.id.into());
        }
        Ok(config.into())
    }
}

// === impl LinearHead ===

impl LinearHead<'_> {
    /// Returns the content of a safetensors file with this head.
    fn file(&self) -> Vec<u8> {
        let data = self.weight.iter().flat_map(|weight| weight.to_le_bytes());
        let (shape, end) = ([1, self.weight.len()], size_of_val(self.weight));
        let entry = json!({"dtype": "F32", "shape": shape, "data_offsets": [0, end]});
        let header = json!({METADATA: {"format": "pt"}, self.tensor: entry});
        header_bytes(&header).into_iter().chain(data).collect()
    }

    /// Returns true for tensors that this head replaces, also if a wrapper has added a prefix to their names.
    fn replaces(&self, tensor: &str) -> bool {
        let is =
            |name: &str| tensor.strip_suffix(name).is_some_and(|before| before.is_empty() || before.ends_with('.'));
        is(self.tensor) || self.instead_of.iter().any(|name| is(name))
    }
}

/// Reads a file that contains a JSON object.
fn object(path: &Path) -> Result<Map<String, Value>, Error> {
    let text = fs::read(path).map_err(Error::io(path))?;
    let malformed = |error| Error::Malformed { file: path.to_owned(), reason: format!("no object: {error}") };
    serde_json::from_slice(&text).map_err(malformed)
}

/// Returns the files in a folder that a checkpoint would be read from.
fn checkpoint_files(folder: &Path) -> Result<Vec<PathBuf>, Error> {
    let files =
        fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>());
    let is_read = |file: &PathBuf| file.file_name().and_then(|name| name.to_str()).is_some_and(is_read);
    Ok(files.map_err(Error::io(folder))?.into_iter().filter(is_read).collect())
}

/// Links or copies a weight file without the tensors that the head replaces, and returns the remaining tensors.
fn keep(path: &Path, head: &LinearHead<'_>, to: &Path) -> Result<Vec<Tensor>, Error> {
    let weights = Weights::open(path)?;
    let Contents { metadata, mut tensors } = weights.contents(&weights.header()?)?;
    let count = tensors.len();
    tensors.retain(|tensor| !head.replaces(&tensor.name));
    remove(to)?;
    if tensors.len() == count {
        // the hub's cache has symbolic links to blobs
        let file = path.canonicalize().map_err(Error::io(path))?;
        if fs::hard_link(&file, to).is_err() {
            fs::copy(&file, to).map_err(Error::io(to))?;
        }
    } else {
        copy(path, metadata, &tensors, to).map_err(Error::io(to))?;
    }
    Ok(tensors)
}

/// Writes a file with some of the tensors of another one.
fn copy(path: &Path, metadata: Option<Value>, tensors: &[Tensor], to: &Path) -> io::Result<()> {
    let (mut header, mut end) = (Map::new(), 0);
    header.extend(metadata.map(|metadata| (METADATA.to_owned(), metadata)));
    for tensor in tensors {
        let (start, mut entry) = (end, tensor.about.clone());
        end += tensor.end - tensor.start;
        entry.insert("data_offsets".to_owned(), json!([start, end]));
        header.insert(tensor.name.clone(), entry.into());
    }
    let (mut from, mut to) = (File::open(path)?, File::create(to)?);
    to.write_all(&header_bytes(&header.into()))?;
    for tensor in tensors {
        from.seek(SeekFrom::Start(tensor.start))?;
        io::copy(&mut (&from).take(tensor.end - tensor.start), &mut to)?;
    }
    Ok(())
}

/// Returns a header with its length, padded so that the tensors are aligned.
fn header_bytes(header: &Value) -> Vec<u8> {
    let mut text = header.to_string().into_bytes();
    text.resize(text.len().next_multiple_of(8), b' ');
    (text.len() as u64).to_le_bytes().into_iter().chain(text).collect()
}

/// Replaces a file. An existing one is removed first, because it may be a link to a file of the backbone.
fn write(path: &Path, content: &[u8]) -> Result<(), Error> {
    remove(path)?;
    fs::write(path, content).map_err(Error::io(path))
}

fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io(path)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
