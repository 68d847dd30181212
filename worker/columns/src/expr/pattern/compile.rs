//! Compiles the letters of a date and time pattern into items, and rejects the letters that are not supported.

use super::fixed::FixedLayout;
use super::items::{DateTimePattern, Field, Item, NameLength, OffsetStyle, PatternDialect};
use std::mem::take;

/// The limit on nested optional sections, which are processed recursively.
const SECTION_DEPTH_MAX: usize = 16;

/// A lexical element of a pattern.
enum Token {
    /// A letter and the number of its repetitions.
    Letters(char, usize),
    Quoted(String),
    Other(char),
}

fn tokens(pattern: &str) -> Result<Vec<Token>, String> {
    let mut tokens = Vec::new();
    let mut chars = pattern.chars().peekable();
    while let Some(c) = chars.next() {
        tokens.push(match c {
            '\'' if chars.next_if_eq(&'\'').is_some() => Token::Other('\''),
            '\'' => {
                let mut text = String::new();
                loop {
                    match chars.next().ok_or("a quote is not closed")? {
                        '\'' if chars.next_if_eq(&'\'').is_none() => break Token::Quoted(text),
                        c => text.push(c),
                    }
                }
            }
            c if c.is_ascii_alphabetic() => Token::Letters(c, 1 + std::iter::from_fn(|| chars.next_if_eq(&c)).count()),
            c => Token::Other(c),
        });
    }
    Ok(tokens)
}

/// The unquoted letters of a pattern, each with the number of its repetitions. Empty if a quote is not closed.
pub fn pattern_letters(pattern: &str) -> impl Iterator<Item = (char, usize)> {
    tokens(pattern).unwrap_or_default().into_iter().filter_map(|token| match token {
        Token::Letters(letter, count) => Some((letter, count)),
        _ => None,
    })
}

impl DateTimePattern {
    /// Compiles a pattern for formatting timestamps, as DATE_FORMAT does.
    pub fn compile(pattern: &str) -> Result<DateTimePattern, String> {
        DateTimePattern::for_formatting(pattern, PatternDialect::DateTimeFormatter)
    }

    pub fn for_formatting(pattern: &str, dialect: PatternDialect) -> Result<DateTimePattern, String> {
        compile(pattern, dialect, false).map_err(|why| format!("date pattern '{pattern}': {why}"))
    }

    pub fn for_parsing(pattern: &str, dialect: PatternDialect) -> Result<DateTimePattern, String> {
        compile(pattern, dialect, true).map_err(|why| format!("date pattern '{pattern}': {why}"))
    }
}

fn compile(pattern: &str, dialect: PatternDialect, parses: bool) -> Result<DateTimePattern, String> {
    let has_sections = dialect == PatternDialect::DateTimeFormatter;
    // The items of the innermost open section, and those of the sections around it.
    let (mut items, mut outer): (Vec<Item>, Vec<Vec<Item>>) = Default::default();
    let mut has_zone = false;
    let mut tokens = tokens(pattern)?.into_iter();

    while let Some(token) = tokens.next() {
        let (padding, token) = match token {
            Token::Letters('p', width) => match tokens.next() {
                Some(next @ Token::Letters(..)) => (Some(width), next),
                _ => return Err("`p` must be followed by the letter that it pads, as in `ppd`".into()),
            },
            token => (None, token),
        };

        match token {
            Token::Letters(letter, count) => {
                let item = item(letter, count, dialect, parses)?;
                has_zone |= matches!(item, Item::Offset(_) | Item::GmtOffset { .. } | Item::ZoneName | Item::ZoneId);
                items.push(match padding {
                    Some(width) => Item::Padded(width, Box::new(item)),
                    None => item,
                });
            }
            Token::Other('[') if has_sections && outer.len() == SECTION_DEPTH_MAX => {
                return Err(format!("optional sections nest more than {SECTION_DEPTH_MAX} deep"));
            }
            Token::Other('[') if has_sections => outer.push(take(&mut items)),
            Token::Other(']') if let Some(around) = outer.pop() => items = with_section(around, items),
            Token::Other(c) => push_text(&mut items, c.encode_utf8(&mut [0; 4])),
            Token::Quoted(text) => push_text(&mut items, &text),
        }
    }

    // As in Java, the end of the pattern closes all sections.
    while let Some(around) = outer.pop() {
        items = with_section(around, items);
    }

    // Standalone binaries leave the fast path out for its size.
    let layout = ef_proto::features::CLUSTER.then(|| FixedLayout::of(&items)).flatten();
    Ok(DateTimePattern { items, dialect, has_zone, layout })
}

fn with_section(mut items: Vec<Item>, section: Vec<Item>) -> Vec<Item> {
    items.push(Item::Optional(section));
    items
}

fn push_text(items: &mut Vec<Item>, text: &str) {
    match items.last_mut() {
        Some(Item::Text(last)) => last.push_str(text),
        _ => items.push(Item::Text(text.into())),
    }
}

fn item(letter: char, count: usize, dialect: PatternDialect, parses: bool) -> Result<Item, String> {
    let own = if dialect == PatternDialect::SimpleDateFormat { of_simple_date_format(letter, count) } else { None };
    let refuse = |why: &str| Err(format!("`{}` {why}", letter.to_string().repeat(count)));
    match own.or_else(|| of_date_time_formatter(letter, count)) {
        // DATE_FORMAT of a string writes the milliseconds as a number. A parsed fraction is always a fraction.
        Some(Item::Number(Field::Milli, _)) if parses => Ok(Item::Fraction(count.min(9))),
        Some(Item::Number(Field::WeekYear, _) | Item::ShortYear(Field::WeekYear)) if parses => {
            refuse("is the week-based year, which cannot be parsed; the calendar year is `yyyy`")
        }
        Some(Item::Number(field, _)) if parses && field as usize > Field::Nano as usize => {
            refuse("can be formatted, but not parsed")
        }
        Some(Item::Name(_, NameLength::Narrow)) if parses => refuse("is a one-letter name, which cannot be parsed"),
        Some(item) => Ok(item),
        None if matches!(letter, 'z' | 'v') => refuse("is not supported; use `z`, `VV` or `XXX` for the time zone"),
        None if letter == 'B' => refuse("is not supported; use `a` for AM and PM"),
        None if letter == 'F' => refuse("is not supported, because its meaning differs between Java versions"),
        None => refuse("is not known"),
    }
}

fn offset(parts_min: usize, parts_max: usize, has_colons: bool, has_z: bool) -> Item {
    Item::Offset(OffsetStyle { parts_min, parts_max, has_colons, has_z })
}

fn of_date_time_formatter(letter: char, count: usize) -> Option<Item> {
    let number = |field| Item::Number(field, count);
    let year = |field| if count == 2 { Item::ShortYear(field) } else { number(field) };
    let name = |field| match count {
        4 => Item::Name(field, NameLength::Full),
        5 => Item::Name(field, NameLength::Narrow),
        _ => Item::Name(field, NameLength::Short),
    };

    Some(match (letter, count) {
        ('G', 1..=5) => name(Field::Era),
        ('u', _) => year(Field::Year),
        ('y', _) => year(Field::YearOfEra),
        ('Y', _) => year(Field::WeekYear),
        ('Q' | 'q', 1 | 2) => number(Field::Quarter),
        ('Q' | 'q', 3..=5) => name(Field::Quarter),
        ('M' | 'L', 1 | 2) => number(Field::Month),
        ('M' | 'L', 3..=5) => name(Field::Month),
        ('w', 1 | 2) => number(Field::WeekOfYear),
        ('W', 1) => number(Field::WeekOfMonth),
        ('d', 1 | 2) => number(Field::DayOfMonth),
        ('D', 1..=3) => number(Field::DayOfYear),
        ('g', _) => number(Field::ModifiedJulianDay),
        ('e', 1 | 2) | ('c', 1) => number(Field::UsWeekday),
        ('E', 1..=5) | ('e' | 'c', 3..=5) => name(Field::IsoWeekday),
        ('a', 1) => name(Field::HalfOfDay),
        ('H', 1 | 2) => number(Field::Hour0To23),
        ('k', 1 | 2) => number(Field::Hour1To24),
        ('K', 1 | 2) => number(Field::Hour0To11),
        ('h', 1 | 2) => number(Field::Hour1To12),
        ('m', 1 | 2) => number(Field::Minute),
        ('s', 1 | 2) => number(Field::Second),
        ('S', 1..=9) => Item::Fraction(count),
        ('n', _) => number(Field::Nano),
        ('A', _) => number(Field::MilliOfDay),
        ('N', _) => number(Field::NanoOfDay),
        ('X' | 'x', 1) => offset(1, 2, false, letter == 'X'),
        ('X' | 'x', 2 | 3) => offset(2, 2, count == 3, letter == 'X'),
        ('X' | 'x', 4 | 5) => offset(2, 3, count == 5, letter == 'X'),
        ('Z', 1..=3) => offset(2, 2, false, false),
        ('Z', 5) => offset(2, 3, true, true),
        ('O', 1 | 4) | ('Z', 4) => Item::GmtOffset { full: count == 4 },
        ('z', 1..=3) => Item::ZoneName,
        ('V', 2) => Item::ZoneId,
        _ => return None,
    })
}

/// The letters whose meaning in SimpleDateFormat differs from that in DateTimeFormatter.
fn of_simple_date_format(letter: char, count: usize) -> Option<Item> {
    Some(match (letter, count) {
        ('G' | 'a', _) => return of_date_time_formatter(letter, 1),
        ('M' | 'L' | 'E', 5..) => return of_date_time_formatter(letter, 4),
        ('w' | 'W' | 'd' | 'D' | 'H' | 'k' | 'K' | 'h' | 'm' | 's', _) => match of_date_time_formatter(letter, 1)? {
            Item::Number(field, _) => Item::Number(field, count),
            other => other,
        },
        // `uuuu` remains the year: a weekday of four digits is never what the user means.
        ('u', 1..=3) => Item::Number(Field::IsoWeekday, count),
        ('F', _) => Item::Number(Field::WeekdayInMonth, count),
        ('S', 1..=3) => Item::Number(Field::Milli, count),
        ('X', 1) => offset(1, 1, false, true),
        ('Z', _) => offset(2, 2, false, false),
        _ => return None,
    })
}
