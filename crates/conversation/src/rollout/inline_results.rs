//! Finds the results that environments such as Search-R1, ReTool and ToRA write into the policy's own turn.

use crate::reasoning::split_at_tag;

/// A way to write a result after its call.
struct ResultForm {
    /// The end of the call. If the result is a line of its own, the start of the call's line.
    call: &'static str,
    open: &'static str,
    close: &'static str,
}

/// The first result in a text.
struct FoundResult<'t> {
    before: &'t str,
    /// None if the text ends inside of it.
    after: Option<&'t str>,
}

const FORMS: [ResultForm; 12] = [
    ResultForm { call: ">", open: "<information>", close: "</information>" },
    ResultForm { call: ">", open: "<result>", close: "</result>" },
    ResultForm { call: ">", open: "<interpreter>", close: "</interpreter>" },
    ResultForm { call: ">", open: "<observation>", close: "</observation>" },
    ResultForm { call: ">", open: "<documents>", close: "</documents>" },
    ResultForm { call: ">", open: "<tool_result>", close: "</tool_result>" },
    ResultForm { call: ">", open: "<tool_response>", close: "</tool_response>" },
    ResultForm { call: ">", open: "<|begin_search_result|>", close: "<|end_search_result|>" },
    ResultForm { call: "</code>", open: "<output>", close: "</output>" },
    // an episode of Qwen, decoded without special tokens
    ResultForm { call: "\nuser", open: "<tool_response>", close: "</tool_response>" },
    ResultForm { call: "```", open: "```output\n", close: "```" },
    ResultForm { call: "Action", open: "\nObservation:", close: "\nThought" },
];

/// True if a result follows a call: `<search>a</search>\n<information>b`. `Use <information> tags.` is a quotation.
pub(super) fn has_result(text: &str) -> bool {
    find_result(text).is_some()
}

/// Removes the results that are closed. An environment closes its own, whereas a policy that imitates one may run on.
pub(super) fn remove_results(text: &str) -> String {
    let mut kept = String::new();
    let mut rest = text;
    while let Some(FoundResult { before, after: Some(after) }) = find_result(rest) {
        kept += before;
        rest = after;
    }
    kept + rest
}

fn find_result(text: &str) -> Option<FoundResult<'_>> {
    for position in memchr::memchr3_iter(b'<', b'`', b'\n', text.as_bytes()) {
        let (before, rest) = text.split_at(position);
        for form in &FORMS {
            if let Some(result) = rest.strip_prefix(form.open)
                && form.follows_call(before.trim_end())
            {
                return Some(FoundResult { before, after: split_at_tag(result, form.close).map(|(_, after)| after) });
            }
        }
    }
    None
}

impl ResultForm {
    fn follows_call(&self, before: &str) -> bool {
        if self.open.starts_with('\n') {
            return before.lines().next_back().is_some_and(|line| line.starts_with(self.call));
        }
        before.ends_with(self.call)
    }
}
