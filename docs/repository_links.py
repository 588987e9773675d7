"""For mdBook: a link to a file outside the book becomes text, with the file's path in the repository."""
import json
import posixpath
import re
import sys

LINK = re.compile(r"\[(?P<text>[^\[\]]*)\]\((?![a-z]+:)(?P<path>[^)\s#]+)(?P<anchor>#[^)\s]*)?\)")
ATTRIBUTE = re.compile(r'((?:src|srcset|href)=")docs/')


def rewrite(chapter, pages):
    # The introduction is the repository's README.
    here = posixpath.dirname(chapter["path"]) or "."
    folder = "." if chapter["path"] == "introduction.md" else posixpath.join("docs", here)

    def target(match):
        path = posixpath.normpath(posixpath.join(folder, match["path"]))
        inside = path.removeprefix("docs/")
        if path in ("README.md", "docs/introduction.md"):
            path, inside = "docs/introduction.md", "introduction.md"
        if path.startswith("docs/") and (inside in pages or not inside.endswith(".md")):
            return f"[{match['text']}]({posixpath.relpath(inside, here)}{match['anchor'] or ''})"
        if match["text"].strip("`") in (path, posixpath.basename(path)):
            return f"`{path}`"
        return f"{match['text']} (`{path}`)"

    chapter["content"] = ATTRIBUTE.sub(r"\1", LINK.sub(target, chapter["content"]))


def flatten(items):
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from flatten(item["Chapter"]["sub_items"])


if len(sys.argv) > 1:
    # mdBook asks whether this supports a renderer.
    sys.exit(0)
_, book = json.load(sys.stdin)
chapters = list(flatten(book.get("items") or book["sections"]))
for chapter in chapters:
    rewrite(chapter, [other["path"] for other in chapters])
json.dump(book, sys.stdout)
