//! Parts of error messages that the Bluesky app searches for. They are an interface: keep each exactly.

/// The app creates a thread gate or a quote gate only after it has seen this.
pub(crate) const NO_RECORD: &str = "Could not locate record:";
pub(crate) const NO_PROFILE: &str = "Profile not found";
pub(crate) const UNRESOLVED_HANDLE: &str = "Unable to resolve handle";
pub(crate) const WRONG_LOGIN: &str = "Invalid identifier or password";
/// With `InvalidToken`, this text and the next make the app ask for the account password.
pub(crate) const WRONG_SCOPE: &str = "Bad token scope";
pub(crate) const WRONG_METHOD: &str = "Bad token method";
pub(crate) const FORBIDDEN_PREFERENCES: &str = "Do not have authorization to set preferences";

pub(crate) const HANDLE_TAKEN: &str = "Handle already taken";
pub(crate) const HANDLE_RESERVED: &str = "Reserved handle";
