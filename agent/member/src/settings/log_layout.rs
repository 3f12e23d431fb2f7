//! `log.format`: line layouts in the syntax of Python's `logging` module and of `python-json-logger`.

use super::lenient::Notes;
use serde_json::Value;

/// Patroni's layout, which applies if only `log.dateformat` is set.
const PATRONI_FORMAT: &str = "%(asctime)s %(levelname)s: %(message)s";

/// The widest padding. A mistyped width must not exhaust the memory.
const WIDTH_MAX: usize = 1_000;

/// An attribute of Python's `LogRecord`, or the member's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attribute {
    Time,
    Created,
    Milliseconds,
    RelativeCreated,
    LevelName,
    LevelNumber,
    Message,
    Logger,
    Module,
    FileName,
    Path,
    Line,
    Process,
    ProcessName,
    Thread,
    ThreadName,
    Node,
    /// An attribute that has no value here.
    Absent,
}

impl Attribute {
    fn named(name: &str) -> Option<Attribute> {
        Some(match name {
            "asctime" => Attribute::Time,
            "created" => Attribute::Created,
            "msecs" => Attribute::Milliseconds,
            "relativeCreated" => Attribute::RelativeCreated,
            "levelname" => Attribute::LevelName,
            "levelno" => Attribute::LevelNumber,
            "message" | "msg" => Attribute::Message,
            "name" => Attribute::Logger,
            // The name of the function is not recorded, and the module is the closest to it.
            "module" | "funcName" => Attribute::Module,
            "filename" => Attribute::FileName,
            "pathname" => Attribute::Path,
            "lineno" => Attribute::Line,
            "process" => Attribute::Process,
            "processName" => Attribute::ProcessName,
            "thread" => Attribute::Thread,
            "threadName" => Attribute::ThreadName,
            "node" => Attribute::Node,
            "taskName" | "args" | "exc_info" | "exc_text" | "stack_info" => Attribute::Absent,
            _ => return None,
        })
    }
}

/// One `%(name)s`, with its flags, width and precision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placeholder {
    pub attribute: Attribute,
    /// Any of `-`, `0`, `+`, `#` and a space.
    pub flags: String,
    pub width: usize,
    pub precision: Option<usize>,
    /// One of `s`, `r`, `d`, `i`, `f` and `x`.
    pub conversion: char,
}

/// A part of a plain line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    Text(String),
    Value(Placeholder),
}

/// The layout of the log's lines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// Primacy's own layout, plain or JSON.
    #[default]
    Native,
    /// Plain text.
    Plain(Vec<Piece>),
    /// A JSON object with these keys.
    Json(Vec<(String, Attribute)>),
}

pub(super) fn config(format: &Value, json: bool, has_date_format: bool, notes: &mut Notes) -> Layout {
    let is_set = !format.is_null() && format != "";
    if !is_set && !has_date_format {
        return Layout::Native;
    }
    let default = Value::from(PATRONI_FORMAT);
    let parse = |format: &Value| match format {
        Value::String(text) if json => Ok(Layout::Json(fields_in(text))),
        Value::String(text) => pieces(text).map(Layout::Plain),
        Value::Array(items) if json && !items.is_empty() => fields(items).map(Layout::Json),
        _ if json => Err("a string or a list of fields".to_owned()),
        _ => Err("a string, because log.type is plain".to_owned()),
    };
    parse(if is_set { format } else { &default }).unwrap_or_else(|expected| {
        notes.invalid("log.format", &expected);
        parse(&default).unwrap_or_default()
    })
}

/// As in `python-json-logger`, an unknown field is null.
fn field(name: &str, key: &str) -> (String, Attribute) {
    (key.to_owned(), Attribute::named(name).unwrap_or(Attribute::Absent))
}

fn fields_in(format: &str) -> Vec<(String, Attribute)> {
    let names = format.split("%(").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    let found: Vec<_> = names.map(|name| field(name, name)).collect();
    if found.is_empty() { fields_in(PATRONI_FORMAT) } else { found }
}

fn fields(items: &[Value]) -> Result<Vec<(String, Attribute)>, String> {
    let invalid = || "a list whose items are NAME or NAME: KEY".to_owned();
    let mut found = Vec::new();
    for item in items {
        match item {
            Value::String(name) => found.push(field(name, name)),
            Value::Object(renamed) => {
                for (name, key) in renamed {
                    found.push(field(name, key.as_str().ok_or_else(invalid)?));
                }
            }
            _ => return Err(invalid()),
        }
    }
    Ok(found)
}

fn pieces(mut format: &str) -> Result<Vec<Piece>, String> {
    let mut found = Vec::new();
    while let Some((text, rest)) = format.split_once('%') {
        found.push(Piece::Text(text.to_owned()));
        let (piece, rest) = match rest.strip_prefix('%') {
            Some(rest) => (Piece::Text("%".to_owned()), rest),
            None => placeholder(rest).ok_or_else(|| {
                format!(
                    "%% or a placeholder such as %(levelname)-8s with a LogRecord attribute at \"%{rest}\""
                )
            })?,
        };
        found.push(piece);
        format = rest;
    }
    found.push(Piece::Text(format.to_owned()));
    let has_value = found.iter().any(|piece| matches!(piece, Piece::Value(_)));
    if has_value { Ok(found) } else { Err("at least one placeholder, such as %(message)s".to_owned()) }
}

/// Parses the text after a `%`, and returns the remainder too.
fn placeholder(text: &str) -> Option<(Piece, &str)> {
    let (name, rest) = text.strip_prefix('(')?.split_once(')')?;
    let (modifiers, rest) = rest.split_at(rest.find(|c: char| c.is_ascii_alphabetic())?);
    let numbers = modifiers.trim_start_matches(['-', '0', '+', '#', ' ']);
    let number = |digits: &str| format!("0{digits}").parse().ok().filter(|number| *number <= WIDTH_MAX);
    let (width, precision) = match numbers.split_once('.') {
        Some((width, precision)) => (number(width)?, Some(number(precision)?)),
        None => (number(numbers)?, None),
    };
    let placeholder = Placeholder {
        attribute: Attribute::named(name)?,
        flags: modifiers.strip_suffix(numbers)?.to_owned(),
        width,
        precision,
        conversion: rest.chars().next().filter(|conversion| "srdifx".contains(*conversion))?,
    };
    Some((Piece::Value(placeholder), &rest[1..]))
}
