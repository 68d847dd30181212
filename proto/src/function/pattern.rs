//! Translates java.util.regex expressions to the syntax of the crates `regex` and `fancy_regex`. The syntaxes are
//! similar, but in Java `\w`, `\d`, `\s` and `(?i)` cover only ASCII, `.` excludes all line terminators, and `$` also
//! matches before a final line terminator.

use std::fmt::Write;

const LINE_ENDS: &str = r"\n\r\x{85}\x{2028}\x{2029}";
const SPACES: &str = r"\x20\t\n\x0B\f\r";

/// The names of the POSIX character classes in regular expressions. As in Java, they cover only ASCII.
const POSIX: [&str; 13] = [
    "Lower", "Upper", "ASCII", "Alpha", "Digit", "Alnum", "Punct", "Graph", "Print", "Blank", "Cntrl", "XDigit",
    "Space",
];

/// Maximum nesting depth of groups and character classes in a regular expression.
const LEVELS_MAX: usize = 200;

/// The flags of a Java regular expression, such as `(?i)`, that are in effect at some position.
#[derive(Clone, Copy, Default)]
struct Flags {
    /// `i`: case-insensitive matching.
    ignores_case: bool,
    /// `u`: case-insensitive matching covers all of Unicode.
    all_letters: bool,
    /// `s`: `.` also matches line terminators.
    dot_takes_all: bool,
    /// `m`: `^` and `$` match at each line.
    lines: bool,
    /// `x`: whitespace and `#` comments are ignored.
    comments: bool,
}

/// A translator of one Java regular expression to the syntax of Rust's regex crates.
struct RegexTranslator<'p> {
    pattern: &'p str,
    rest: std::iter::Peekable<std::str::Chars<'p>>,
    out: String,
    flags: Flags,
    /// For each regex group that is still open, the flags to restore when it closes.
    outside: Vec<Flags>,
}

/// The translation of Java's regex `$`: the end of the input, or the position before a final line terminator.
pub const END: &str = r"(?=(?:\r\n|[\n\r\x{85}\x{2028}\x{2029}])?\z)";

/// Translates a Java pattern. Most syntax errors are left for the regex crates to report.
pub fn translated(pattern: &str) -> Result<String, String> {
    let mut writer = RegexTranslator {
        pattern,
        rest: pattern.chars().peekable(),
        out: String::with_capacity(2 * pattern.len()),
        flags: Flags::default(),
        outside: Vec::new(),
    };
    while let Some(c) = writer.rest.next() {
        writer.sign(c)?;
    }
    Ok(writer.out)
}

impl RegexTranslator<'_> {
    fn sign(&mut self, c: char) -> Result<(), String> {
        match c {
            '\\' => self.escape(false)?,
            '[' => self.class(1)?,
            '(' => self.open()?,
            ')' => {
                if let Some(flags) = self.outside.pop() {
                    self.flags = flags;
                }
                self.out.push(')');
            }
            '.' if self.flags.dot_takes_all => self.out.push_str(r"(?s:.)"),
            '.' => self.out.push_str(&format!("[^{LINE_ENDS}]")),
            '$' if self.flags.lines => self.out.push_str(&format!(r"(?=[{LINE_ENDS}]|\z)")),
            '$' => self.out.push_str(END),
            '^' if self.flags.lines => self.out.push_str(r"(?m:^)"),
            '#' if self.flags.comments => while self.rest.next_if(|c| *c != '\n').is_some() {},
            c if self.flags.comments && c.is_ascii_whitespace() => {}
            '^' | '|' | '*' | '+' | '?' => self.out.push(c),
            '{' => {
                self.out.push('{');
                while let Some(c) = self.rest.next_if(|c| matches!(c, '0'..='9' | ',' | '}')) {
                    self.out.push(c);
                    if c == '}' {
                        break;
                    }
                }
            }
            c => self.letter(c),
        }
        Ok(())
    }

    fn put(&mut self, text: &str) -> Result<(), String> {
        self.out.push_str(text);
        Ok(())
    }

    fn wrong<T>(&self, what: &str) -> Result<T, String> {
        Err(format!("regular expression '{}': {what}", self.pattern))
    }

    /// Writes a literal character outside a character class.
    fn letter(&mut self, c: char) {
        if self.flags.ignores_case && self.flags.all_letters {
            let _ = write!(self.out, "(?i:{})", escaped(c));
        } else if self.flags.ignores_case && c.is_ascii_alphabetic() {
            let _ = write!(self.out, "[{}{}]", c.to_ascii_lowercase(), c.to_ascii_uppercase());
        } else {
            self.out.push_str(&escaped(c));
        }
    }

    /// Translates the start of a regex group: `(`, and any group type or flags after `(?`.
    fn open(&mut self) -> Result<(), String> {
        if self.outside.len() == LEVELS_MAX {
            return self.wrong(&format!("more than {LEVELS_MAX} levels of nested groups"));
        }
        if self.rest.peek() != Some(&'?') {
            self.outside.push(self.flags);
            return self.put("(");
        }

        self.rest.next();
        match self.rest.peek() {
            // Inline flags: `(?i:…)` applies them to its own group, and `(?i)` to the rest of the enclosing group.
            Some(c) if c.is_ascii_alphabetic() || matches!(c, '-' | ':') => {
                let before = self.flags;
                let mut is_on = true;
                loop {
                    match self.rest.next() {
                        Some('-') => is_on = false,
                        Some('i') => self.flags.ignores_case = is_on,
                        Some('u' | 'U') => self.flags.all_letters = is_on,
                        Some('s') => self.flags.dot_takes_all = is_on,
                        Some('m') => self.flags.lines = is_on,
                        Some('x') => self.flags.comments = is_on,
                        // Java's regex flag `d` (only \n ends a line) is ignored, so `.` and `$` still treat all line
                        // terminators as line ends.
                        Some('d') => {}
                        Some(':') => {
                            self.outside.push(before);
                            return self.put("(?:");
                        }
                        Some(')') => return Ok(()),
                        _ => return self.wrong("`(?` is not followed by a known flag; accepted: i, u, s, m, x and d"),
                    }
                }
            }
            // Other regex groups: look-around, atomic `(?>…)` and named `(?<name>…)`.
            _ => {
                self.outside.push(self.flags);
                let kind: String = std::iter::from_fn(|| self.rest.next_if(|c| "<=!>".contains(*c))).collect();
                let name = if kind == "<" { self.name() } else { String::new() };
                self.put(&format!("(?{kind}{name}"))
            }
        }
    }

    /// Reads a group's name, up to the closing `>`.
    fn name(&mut self) -> String {
        std::iter::from_fn(|| self.rest.next_if(char::is_ascii_alphanumeric)).collect()
    }

    /// Translates the escape sequence after a backslash.
    fn escape(&mut self, in_class: bool) -> Result<(), String> {
        let Some(c) = self.rest.next() else {
            return self.wrong("a backslash at the end of the pattern has no character to escape");
        };

        let class = |items: &str| if in_class { items.to_string() } else { format!("[{items}]") };
        let text = match c {
            'd' => class("0-9"),
            'w' => class("0-9A-Za-z_"),
            's' => class(SPACES),
            'h' => class(r"\x20\t\x{A0}\x{1680}\x{180e}\x{2000}-\x{200a}\x{202f}\x{205f}\x{3000}"),
            'v' => class(&format!(r"\x0B\f{LINE_ENDS}")),
            'D' => "[^0-9]".into(),
            'W' => "[^0-9A-Za-z_]".into(),
            'S' => format!("[^{SPACES}]"),
            'R' if !in_class => format!(r"(?:\r\n|[\x0B\f{LINE_ENDS}])"),
            'Z' if !in_class => END.into(),
            'b' | 'B' | 'A' | 'z' | 'G' if !in_class => format!("\\{c}"),
            '1'..='9' if !in_class => format!("\\{c}"),
            'k' if !in_class && self.rest.next_if_eq(&'<').is_some() => format!("\\k<{}", self.name()),
            't' | 'n' | 'r' | 'f' | 'a' => format!("\\{c}"),
            'e' => r"\x1B".into(),
            'p' | 'P' => self.property(c)?,
            'u' => self.code(4)?,
            'x' if self.rest.peek() == Some(&'{') => {
                self.rest.next();
                let digits: String = std::iter::from_fn(|| self.rest.next_if(char::is_ascii_hexdigit)).collect();
                if self.rest.next() != Some('}') {
                    return self.wrong("the escape \\x{ without its } is invalid");
                }
                format!("\\x{{{digits}}}")
            }
            'x' => self.code(2)?,
            '0' => {
                let digits: String =
                    std::iter::from_fn(|| self.rest.next_if(|c| matches!(c, '0'..='7'))).take(3).collect();
                match u32::from_str_radix(&digits, 8) {
                    Ok(code) => format!("\\x{{{code:x}}}"),
                    Err(_) => return self.wrong("the escape \\0 without octal digits is invalid"),
                }
            }
            'c' => match self.rest.next() {
                Some(c) if c.is_ascii() => format!("\\x{{{:x}}}", u32::from(c) ^ 64),
                _ => return self.wrong("the escape \\c without a character is invalid"),
            },
            'Q' => {
                let quoted: String = self.rest.clone().collect();
                let end = quoted.find("\\E").unwrap_or(quoted.len());
                for c in quoted[..end].chars() {
                    if in_class { self.out.push_str(&escaped(c)) } else { self.letter(c) }
                }
                let skipped = quoted[..end].chars().count() + if end < quoted.len() { 2 } else { 0 };
                self.rest.by_ref().take(skipped).for_each(drop);
                return Ok(());
            }
            'E' => return Ok(()),
            c if c.is_ascii_alphanumeric() => return self.wrong(&format!("\\{c} is not a known escape sequence")),
            c => escaped(c),
        };
        self.put(&text)
    }

    /// Reads a character code of `digits` hexadecimal digits.
    fn code(&mut self, digits: usize) -> Result<String, String> {
        let code: String = self.rest.by_ref().take(digits).collect();
        match u32::from_str_radix(&code, 16).ok().and_then(char::from_u32) {
            Some(c) if code.len() == digits => Ok(escaped(c)),
            _ => self.wrong(&format!("{digits} hexadecimal digits expected, found '{code}'")),
        }
    }

    /// Translates a Unicode property, `\p{…}`.
    fn property(&mut self, sign: char) -> Result<String, String> {
        let name: String = match self.rest.next() {
            Some('{') => std::iter::from_fn(|| self.rest.next_if(|c| *c != '}')).collect(),
            Some(c) => return Ok(format!("\\{sign}{c}")),
            None => return self.wrong("the escape \\p without a name of a Unicode property is invalid"),
        };
        self.rest.next();
        let not = if sign == 'P' { "^" } else { "" };
        Ok(match POSIX.iter().find(|known| **known == name) {
            Some(known) => format!("[[:{not}{}:]]", known.to_lowercase()),
            None => format!("\\{sign}{{{}}}", name.strip_prefix("Is").or(name.strip_prefix("java")).unwrap_or(&name)),
        })
    }

    /// Translates a character class `[…]`, starting after the opening bracket.
    fn class(&mut self, level: usize) -> Result<(), String> {
        if level > LEVELS_MAX {
            return self.wrong(&format!("more than {LEVELS_MAX} levels of nested character classes"));
        }

        self.out.push('[');
        if self.rest.next_if_eq(&'^').is_some() {
            self.out.push('^');
        }

        let mut last: Option<char> = None;
        while let Some(c) = self.rest.next() {
            let here = match c {
                ']' => {
                    self.out.push(']');
                    return Ok(());
                }
                '[' => {
                    match self.named_class() {
                        Some(name) => write!(self.out, "[:{name}:]").map_err(|e| e.to_string())?,
                        None => self.class(level + 1)?,
                    }
                    None
                }
                '&' if self.rest.next_if_eq(&'&').is_some() => {
                    self.out.push_str("&&");
                    None
                }
                '\\' => {
                    self.escape(true)?;
                    None
                }
                // In a character class, `-` between two characters forms a range.
                '-' if last.is_some() && self.rest.peek().is_some_and(|c| !matches!(c, ']' | '[' | '\\')) => {
                    let from = last.unwrap_or(c);
                    let to = self.rest.next().unwrap_or(c);
                    let _ = write!(self.out, "-{}", escaped(to));
                    if self.flags.ignores_case {
                        self.other_case(from, to);
                    }
                    None
                }
                '-' if self.out.ends_with(|c: char| c.is_alphanumeric() || c == '}')
                    && self.rest.peek() == Some(&'\\') =>
                {
                    self.out.push('-');
                    None
                }
                c => {
                    self.out.push_str(&escaped(c));
                    let mut ahead = self.rest.clone();
                    let begins_range = ahead.next() == Some('-') && ahead.next() != Some(']');
                    if self.flags.ignores_case && !begins_range {
                        self.other_case(c, c);
                    }
                    Some(c)
                }
            };
            last = here;
        }
        self.wrong("a [ without its ] leaves a character class unclosed")
    }

    /// Reads `[:alpha:]` after its opening bracket. Java lacks this syntax, but SQL patterns and older plans use it.
    fn named_class(&mut self) -> Option<String> {
        const CHARS_MAX: usize = 12;
        let inside: String = self.rest.clone().take(CHARS_MAX).take_while(|c| *c != ']').collect();
        let name = inside.strip_prefix(':')?.strip_suffix(':')?.to_string();
        self.rest.by_ref().take(inside.chars().count() + 1).for_each(drop);
        Some(name)
    }

    /// For case-insensitive matching: adds the letters of `from..=to` in the opposite case to the current character class.
    fn other_case(&mut self, from: char, to: char) {
        for (low, high, other) in [('a', 'z', 'A'), ('A', 'Z', 'a')] {
            let first = from.max(low);
            let last = to.min(high);
            if first <= last {
                let shifted = |c: char| char::from((c as u8 - low as u8) + other as u8);
                let _ = write!(self.out, "{}-{}", shifted(first), shifted(last));
            }
        }
    }
}

/// Escapes a literal character only if necessary, because a backslash could give other characters a special meaning.
fn escaped(c: char) -> String {
    match c {
        '\\' | '.' | '+' | '*' | '?' | '(' | ')' | '|' | '[' | ']' | '{' | '}' | '^' | '$' | '#' | '&' | '-' | '~' => {
            format!("\\{c}")
        }
        c if c.is_ascii_control() || c == ' ' => format!("\\x{{{:x}}}", u32::from(c)),
        c => c.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_quote_the_expression() {
        for pattern in ["a\\", "[a", "(?y)a", r"\u12", r"\j", &"(".repeat(1000), &"[".repeat(1000)] {
            let error = translated(pattern).expect_err(pattern);
            assert!(error.starts_with("regular expression '"), "{error}");
        }
    }
}
