//! Shortens a long error text in the middle.

/// Shortens an error to at most `max` bytes (at least 200). Keeps a quarter from the beginning and the rest
/// from the end, where a stack trace has the actual error. A line between them says how much is missing.
pub fn clip(error: String, max: usize) -> String {
    if error.len() <= max {
        return error;
    }
    let mark = |cut: usize| format!("\n  … ({cut} bytes cut) …\n");
    let room = max.saturating_sub(mark(error.len()).len());
    let mut head = room / 4;
    while !error.is_char_boundary(head) {
        head -= 1;
    }
    let mut tail = error.len() - (room - room / 4);
    while !error.is_char_boundary(tail) {
        tail += 1;
    }
    // Start the tail of the text at a line boundary if there is one nearby.
    if let Some(end) = error[tail..].find('\n').filter(|end| *end < room / 8) {
        tail += end + 1;
    }
    format!("{}{}{}", &error[..head], mark(tail - head), &error[tail..])
}
