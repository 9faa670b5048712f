//! Prints the steps of the demonstration.

/// Prints the title of a step.
pub(crate) fn tell(text: &str) {
    println!("\n{text}");
}

/// Prints the indented output of a program.
pub(crate) fn show(lines: impl IntoIterator<Item = impl AsRef<str>>) {
    for line in lines {
        println!("    {}", line.as_ref());
    }
}
