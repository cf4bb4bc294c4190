//! Parses the AWS credentials file, and the connection string of Azure.

/// The keys of one profile. None has a character that is invalid in a header.
pub struct Keys {
    pub key_id: String,
    pub secret_key: String,
    pub token: Option<String>,
}

/// `None` if the profile lacks a key.
pub fn parse(text: &str, profile: &str) -> Option<Keys> {
    let is_heading = |line: &str| Some(line.strip_prefix('[')?.split_once(']')?.0.trim() == profile);
    let value = |wanted: &str| {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let section = lines.skip_while(|line| is_heading(line) != Some(true)).skip(1);
        let mut pairs = section.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
        let (_, value) = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
        value.split_whitespace().next().filter(|value| !value.contains(char::is_control)).map(str::to_owned)
    };
    let token = value("aws_session_token");
    Some(Keys { key_id: value("aws_access_key_id")?, secret_key: value("aws_secret_access_key")?, token })
}

/// A field of a connection string such as `AccountName=shop;AccountKey=a2V5`.
pub fn connection_field<'a>(text: &'a str, wanted: &str) -> Option<&'a str> {
    let mut fields = text.split(';').filter_map(|field| field.split_once('='));
    fields.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_kept_apart() {
        let text = "\u{feff}[a]\r\n# aws_access_key_id = x\r\naws_access_key_id=1 ; old\r\naws_secret_access_key = 2==\r\n\
                    [ b ]\naws_access_key_id = 3\naws_session_token = 4\n";
        let Keys { key_id, secret_key, token } = parse(text, "a").unwrap();
        assert_eq!((&*key_id, &*secret_key, token), ("1", "2==", None));
        assert!(parse(text, "b").is_none() && parse(text, "default").is_none());
    }
}
