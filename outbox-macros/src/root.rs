//! Determines the path through which generated code reaches the library: `::outbox`, `::outbox_core`, or the value of
//! `crate = ".."`.

use std::path::Path as FilePath;

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote_spanned;
use syn::{LitStr, Path, parse::ParseStream};

use crate::symbol::{CORE, CRATE, CrateName, OUTBOX};

/// The crate that re-exports the macros, and its path.
#[derive(Debug, Clone)]
pub(crate) struct Root {
    name: &'static str,
    package: &'static str,
    path: Option<Path>,
}

impl Root {
    const fn new(name: CrateName) -> Self {
        Self {
            name: name.ident,
            package: name.package,
            path: None,
        }
    }

    /// Returns the root for users of the crate `outbox`.
    pub(crate) const fn outbox() -> Self {
        Self::new(OUTBOX)
    }

    /// Returns the root for users of the crate `outbox-core`.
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

    /// Returns the path of the module `__private`, from which the generated code takes all items.
    pub(crate) fn private(&self) -> TokenStream {
        self.private_at(Span::call_site())
    }

    /// Returns the path of the module `__private` with the span of the user's code, so that the compiler reports errors
    /// there.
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
        // The check is skipped for `outbox_core`. The package that provides that crate can have any name, so a manifest
        // cannot show that the crate is absent.
        if self.path.is_some() || self.name == CORE.ident || !self.is_absent() {
            return Ok(());
        }
        let Self { name, package, .. } = self;
        Err(syn::Error::new(
            Span::call_site(),
            format!(
                "this package does not depend on `{package}`: add it to the dependencies, or if it is renamed or \
                 re-exported, write `#[{attribute}({CRATE} = \"path::to::{name}\")]`"
            ),
        ))
    }

    /// Returns whether the package that is being compiled certainly does not depend on this crate.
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

    /// Returns whether the manifest may declare this crate as a dependency. Its name does not count in a comment, in a
    /// path, or as the package of a renamed dependency.
    fn may_be_in(&self, manifest: &str) -> bool {
        manifest
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .any(|line| names_dependency(line, self.package) || names_dependency(line, self.name))
    }
}

/// Returns whether a line of a manifest has `name` as a whole word, other than as the value of `package`.
fn names_dependency(line: &str, name: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '/');
    line.match_indices(name).any(|(start, _)| {
        let before = &line[..start];
        let after = &line[start + name.len()..];
        let is_whole_word = !before.ends_with(is_part) && !after.starts_with(is_part);
        let unquoted = before.trim_end_matches(['"', '\'']).trim_end();
        let key = unquoted.strip_suffix('=').map(str::trim_end);
        is_whole_word && !key.is_some_and(|key| key.ends_with("package"))
    })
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
