//! Takes a backup of a running cluster. It joins `node` and `backup`, so that programs which only
//! read backups, such as the command line, do not depend on `node`.

mod take;

pub use take::take;
