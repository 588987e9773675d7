//! The path of the crate that the written code uses: `::outbox`, `::outbox_core`, or the value of `crate = ".."`.

use std::path::Path as FilePath;

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote_spanned;
use syn::{LitStr, Path, parse::ParseStream};

use crate::symbol::{CORE, CRATE, OUTBOX};

/// The crate that re-exports the macros, and its path.
#[derive(Debug, Clone)]
pub(crate) struct Root {
    name: &'static str,
    package: &'static str,
    path: Option<Path>,
}

impl Root {
    const fn new((name, package): (&'static str, &'static str)) -> Self {
        Self {
            name,
            package,
            path: None,
        }
    }

    /// The crate `outbox`.
    pub(crate) const fn outbox() -> Self {
        Self::new(OUTBOX)
    }

    /// The crate `outbox-core`.
    pub(crate) const fn core() -> Self {
        Self::new(CORE)
    }

    /// Reads the value of `crate = ..`: a path with quotes, or without them for `$crate::..`.
    pub(crate) fn read_path(&mut self, input: ParseStream<'_>) -> syn::Result<()> {
        let path = if input.peek(LitStr) {
            let literal: LitStr = input.parse()?;
            literal.parse_with(Path::parse_mod_style).map_err(|_| {
                let message = format!("expected a path, as in `crate = \"facade::{}\"`", self.name);
                syn::Error::new(literal.span(), message)
            })?
        } else {
            input.call(Path::parse_mod_style)?
        };
        self.path = Some(path);
        Ok(())
    }

    /// The module that the written code takes everything from.
    pub(crate) fn private(&self) -> TokenStream {
        self.private_at(Span::call_site())
    }

    /// The same with the span of something that the user wrote, so that the compiler reports errors there.
    pub(crate) fn private_at(&self, span: Span) -> TokenStream {
        let name = Ident::new(self.name, span);
        match &self.path {
            Some(path) => quote_spanned!(span=> #path::__private),
            None => quote_spanned!(span=> ::#name::__private),
        }
    }

    /// Refuses to use `::outbox` if the manifest shows that there is no such dependency. The compiler's own error would
    /// not mention `crate = ".."`.
    pub(crate) fn check(&self, attribute: &str) -> syn::Result<()> {
        // The package of `outbox_core` can have any name, so a manifest does not show that it is absent.
        if self.path.is_some() || self.name == CORE.0 || !self.is_absent() {
            return Ok(());
        }
        let (name, package) = (self.name, self.package);
        Err(syn::Error::new(
            Span::call_site(),
            format!(
                "this package does not depend on `{package}`: add it to the dependencies, or if it is renamed or \
                 re-exported, write `#[{attribute}({CRATE} = \"path::to::{name}\")]`"
            ),
        ))
    }

    /// Whether the package being compiled certainly has no dependency of this name.
    fn is_absent(&self) -> bool {
        let own_name = std::env::var("CARGO_PKG_NAME");
        if own_name.is_ok_and(|name| name == self.package) {
            return false;
        }
        let Some(directory) = std::env::var_os("CARGO_MANIFEST_DIR") else {
            return false;
        };
        match std::fs::read_to_string(FilePath::new(&directory).join("Cargo.toml")) {
            Ok(manifest) => !self.may_be_in(&manifest),
            Err(_) => false,
        }
    }

    /// Whether the manifest has the crate's name anywhere but in a comment, in a path, or as the package of a renamed
    /// dependency.
    fn may_be_in(&self, manifest: &str) -> bool {
        manifest
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .any(|line| {
                [self.package, self.name].iter().any(|name| {
                    line.match_indices(name).any(|(start, name)| {
                        let (before, after) = (&line[..start], &line[start + name.len()..]);
                        let is_part = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '/');
                        let whole = !before.ends_with(is_part) && !after.starts_with(is_part);
                        let unquoted = before.trim_end_matches(['"', '\'']).trim_end();
                        let value = unquoted.strip_suffix('=').map(str::trim_end);
                        whole && !value.is_some_and(|key| key.ends_with("package"))
                    })
                })
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_dependency_in_each_spelling() {
        for manifest in [
            "[dependencies]\noutbox-core = \"0.1\"",
            "[dependencies]\noutbox-core.workspace = true",
            "[dependencies]\n\"outbox-core\" = { path = \"..\" }",
            "[dependencies.outbox-core]\nversion = \"0.1\"",
            "[target.'cfg(unix)'.dependencies.'outbox-core']",
            "dependencies = { outbox-core = \"0.1\" }",
            "[dependencies]\noutbox_core = { package = \"outbox-core\", version = \"0.1\" }",
        ] {
            assert!(Root::core().may_be_in(manifest), "{manifest}");
        }
    }

    #[test]
    fn a_rename_or_a_facade_is_not_the_dependency() {
        for manifest in [
            "[dependencies]\nserde = \"1\"",
            "[dependencies]\n# outbox-core = \"0.1\"",
            "[dependencies]\nevents = { package = \"outbox-core\", path = \"../outbox-core\" }",
            "[dependencies.events]\npackage='outbox-core'\nversion = \"0.1\"",
            "[dependencies]\nmy-outbox-core = \"0.1\"\noutbox-core-ext = \"1\"",
        ] {
            assert!(!Root::core().may_be_in(manifest), "{manifest}");
        }
    }
    #[test]
    fn the_crates_are_told_apart() {
        let both =
            ["outbox", "outbox-core"].map(|name| format!("[dependencies]\n{name} = \"0.1\""));
        let found = |root: &Root| [root.may_be_in(&both[0]), root.may_be_in(&both[1])];
        assert_eq!(found(&Root::outbox()), [true, false]);
        assert_eq!(found(&Root::core()), [false, true]);
    }
}
