//! The YAML and JSON files that declare sets, for `chancery plan`, `apply` and `export`.
//!
//! | module | what it does |
//! | --- | --- |
//! | `yaml` | turns a text into nodes with line numbers, one object at a time. JSON is YAML too |
//! | `fields` | the fields of each kind of object: one table for reading, writing and the schema |
//! | `item` | reads one item of a list, and expands `for_each` |
//! | `read` | reads files into sets, and collects all their problems |
//! | `messages` | converts between the values of fields and the messages of the API |
//! | `write` | writes sets, and lists the fields in which two objects differ |
//! | `schema` | the JSON Schema of the files |
//!
//! It calls no server and opens no file.

mod fields;
mod item;
mod messages;
mod read;
mod schema;
#[cfg(test)]
mod tests;
mod write;
mod yaml;

pub use self::fields::{KINDS, kind_name};
pub use self::read::{Declared, DeclaredSet, Manifest, Place, Problem, ReadBundle, Reader};
pub use self::schema::schema;
pub use self::write::{ChangedField, Form, Writer, changed_fields};

/// Reads `bytes` as a file, for the fuzz target.
///
/// # Panics
/// If what was read changes when it is written and read again.
pub fn read_as_input(bytes: &[u8]) {
    let read = |bytes: &[u8]| {
        let mut reader = Reader::new(&|_, _| Err(String::new()));
        reader.read("file", bytes);
        reader.finish()
    };
    let first = read(bytes);
    for form in [Form::Yaml, Form::Json]
        .into_iter()
        .filter(|_| first.problems.is_empty())
    {
        let written = write::whole(&first, form);
        let second = read(written.as_bytes());
        assert_eq!(second.problems, [], "{written}");
        assert_eq!(write::whole(&second, form), written);
    }
}
