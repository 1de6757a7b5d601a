#!/usr/bin/env python3
"""Builds the manual as a site with search: docs-site.py DIRECTORY

The chapters are the lists in docs/README.md. Files keep their paths, so that the links between them work unchanged.
Uses the mdBook on the PATH, or installs it with micromamba.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
MDBOOK_VERSION = "0.5.2"
INDEX = Path("docs/README.md")
ENTRY = re.compile(r"( *)- \[(.+)\]\((.+)\)")
LINK = re.compile(r"\]\(([^)#:]+)[^):]*\)")

# The default preprocessors would rename each README.md, but not the links to it.
BOOK = """
[book]
title = "Pubsub"

[build]
use-default-preprocessors = false
create-missing = false

[output.html]
no-section-label = true
smart-punctuation = false
print.enable = false
playground.runnable = false
"""


def mdbook() -> str:
    prefix = Path.home() / f".cache/pubsub/tools/mdbook-{MDBOOK_VERSION}"
    program = shutil.which("mdbook") or shutil.which(prefix / "bin/mdbook")
    if program:
        return program
    if not shutil.which("micromamba"):
        sys.exit(f"docs-site: mdBook is missing: run `cargo install --locked mdbook@{MDBOOK_VERSION}`")

    options = ["-y", "-q", "-p", str(prefix), "-c", "conda-forge", "--override-channels"]
    subprocess.run(["micromamba", "create", *options, f"mdbook={MDBOOK_VERSION}"], check=True)
    return str(prefix / "bin/mdbook")


def target_of(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def title_of(page: Path) -> str:
    return (ROOT / page).read_text("utf-8").partition("\n")[0].removeprefix("# ")


def copy_linked(source: Path) -> set[Path]:
    """Copies the README and all that can be reached from it, and returns the pages."""
    pending, seen = [Path("README.md")], set()
    while pending:
        path = pending.pop()
        if path in seen:
            continue
        seen.add(path)

        if (ROOT / path).is_dir():
            pending += [page.relative_to(ROOT) for page in (ROOT / path).glob("*.md")]
            continue
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(ROOT / path, source / path)
        if path.suffix == ".md":
            pending += [target_of(path, link) for link in LINK.findall((ROOT / path).read_text("utf-8"))]
    return {path for path in seen if path.suffix == ".md"}


def write_folder_page(source: Path, folder: Path, title: str) -> Path:
    """Writes a page that lists a folder's pages, for the links to that folder."""
    pages = sorted(page.name for page in (source / folder).glob("*.md"))
    entries = "".join(f"- [{title_of(folder / name)}]({name})\n" for name in pages)
    (source / folder / "index.md").write_text(f"# {title}\n\n{entries}", "utf-8")
    return folder / "index.md"


def summary(source: Path, pages: set[Path]) -> Iterator[str]:
    """Yields mdBook's table of contents, which must name every page."""
    yield "[Pubsub](README.md)"
    yield f"[Contents]({INDEX})"
    unlisted = pages - {Path("README.md"), INDEX}

    for line in (ROOT / INDEX).read_text("utf-8").splitlines():
        if line.startswith("## "):
            yield f"\n{line[1:]}\n"
        elif entry := ENTRY.fullmatch(line):
            indent, title, path = entry[1], entry[2], target_of(INDEX, entry[3])
            children = sorted(page for page in pages if page.parent == path)
            if children:
                path = write_folder_page(source, path, title)
            yield f"{indent}- [{title}]({path})"
            yield from (f"{indent}  - [{title_of(page)}]({page})" for page in children)
            unlisted -= {path, *children}

    if unlisted:
        sys.exit(f"docs-site: {INDEX} does not list {', '.join(map(str, sorted(unlisted)))}")


def main(arguments: list[str]) -> None:
    if len(arguments) != 1:
        sys.exit(__doc__)

    # mdBook empties its destination.
    site = Path(arguments[0]).resolve()
    if site.exists() and any(site.iterdir()) and not (site / ".nojekyll").exists():
        sys.exit(f"docs-site: {site} is not empty, and holds no earlier site")

    with tempfile.TemporaryDirectory() as book:
        source = Path(book, "src")
        lines = summary(source, copy_linked(source))
        (source / "SUMMARY.md").write_text("\n".join(lines) + "\n", "utf-8")
        Path(book, "book.toml").write_text(BOOK, "utf-8")
        subprocess.run([mdbook(), "build", book, "--dest-dir", str(site)], check=True)
    print(f"docs-site: serve it with `python3 -m http.server --bind 127.0.0.1 --directory {site}`")


if __name__ == "__main__":
    main(sys.argv[1:])
