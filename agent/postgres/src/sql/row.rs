//! One row of a result. It has no accessor that can panic.

use tokio_postgres::SimpleQueryMessage;

/// The values of a row as text; `None` stands for null.
#[derive(Debug, Default)]
pub(crate) struct Row(Vec<Option<String>>);

impl Row {
    /// The first row in the answer to a script.
    pub(crate) fn first(messages: &[SimpleQueryMessage]) -> Result<Option<Row>, tokio_postgres::Error> {
        for message in messages {
            if let SimpleQueryMessage::Row(row) = message {
                let mut values = Vec::new();
                for column in 0..row.len() {
                    values.push(row.try_get(column)?.map(str::to_owned));
                }
                return Ok(Some(Row(values)));
            }
        }
        Ok(None)
    }

    /// The value in a column; `None` if it is null, or the row is shorter.
    pub(crate) fn get(&self, column: usize) -> Option<&str> {
        self.0.get(column)?.as_deref()
    }

    /// Removes the last column, and returns its value.
    pub(crate) fn pop(&mut self) -> Option<String> {
        self.0.pop().flatten()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Option<String>> {
        self.0.iter()
    }
}

impl IntoIterator for Row {
    type Item = Option<String>;
    type IntoIter = std::vec::IntoIter<Option<String>>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
