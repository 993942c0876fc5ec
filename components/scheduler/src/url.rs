//! Checks of the URLs in settings and requests.

pub(crate) fn without_scheme(url: &str) -> Option<&str> {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    Some(rest.trim_end_matches('/'))
}

/// Returns whether a URL has a scheme, a host and a port, as clients need it.
pub(crate) fn has_host(url: &str) -> bool {
    let Some(rest) = without_scheme(url) else { return false };
    rest.rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}
