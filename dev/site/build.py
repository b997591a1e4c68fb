#!/usr/bin/env python3
"""Builds the manual into a website with mdBook, and checks the site's links with lychee.

Usage: dev/site/build.py [DIR]

By default, DIR is target/site. The navigation follows the tables of docs/README.md, which must list every page. The site
keeps the repository's layout and includes each file that a page links to, so the same links work in both places.
Needs mdbook, mdbook-mermaid and lychee, which `.ci/install` installs.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import unquote

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
INDEX = Path("docs/README.md")
START = [("Introduction", Path("README.md")), ("Contents", INDEX)]
LINK = re.compile(r"\[([^\]]*)\]\((?![a-z]+:|#)([^)#\s]+)[^)]*\)")
CODE = re.compile(r"^ *```.*?^ *```$|`[^`\n]*`", re.M | re.S)
# mdBook empties its output directory, so it may only be given one with this file, or a new one.
MARKER = ".nojekyll"


def resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / unquote(link)))


def title(page: Path) -> str:
    return page.read_text().partition("\n")[0].lstrip("# ")


def sections() -> dict[str, list[tuple[str, Path]]]:
    """Returns the entries of each section of the index: the links in the first column of its table."""
    found: dict[str, list[tuple[str, Path]]] = {}
    heading = ""
    for line in (ROOT / INDEX).read_text().splitlines():
        if line.startswith("#"):
            heading = line.lstrip("# ")
        elif line.startswith("| ["):
            for text, link in LINK.findall(line.split("|")[1]):
                found.setdefault(heading, []).append((text[0].upper() + text[1:], resolve(INDEX, link)))
    return found


def copy_linked(source: Path, tracked: set[Path]) -> list[Path]:
    """Copies the start pages and everything that they lead to, writes a listing for each directory, and returns the pages."""
    pending, seen, pages = [path for _, path in START], set(), []
    while pending:
        path = pending.pop()
        if path in seen:
            continue
        seen.add(path)
        if path in tracked:
            (source / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(ROOT / path, source / path)
        elif files := sorted(file for file in tracked if path in file.parents):
            names = {file.relative_to(path): title(ROOT / file) if file.suffix == ".md" else "" for file in files}
            listing = "".join(f"- [{text or name}]({name})\n" for name, text in names.items())
            (source / path).mkdir(parents=True, exist_ok=True)
            path /= "index.md"
            (source / path).write_text(f"# {path.parent}\n\n{listing}")
        else:
            continue  # The link check reports it.
        if path.suffix == ".md":
            pages.append(path)
            pending += [resolve(path, link) for _, link in LINK.findall(CODE.sub("", (source / path).read_text()))]
    return sorted(pages)


def summary(source: Path, pages: list[Path], tracked: set[Path]) -> str:
    """Returns mdBook's table of contents. Listings of directories come last, unless the index has them."""
    lines = [f"[{text}]({path})" for text, path in START]
    unlisted = dict.fromkeys(page for page in pages if page not in dict(START).values())
    for heading, entries in sections().items():
        lines.append(f"\n# {heading}\n")
        for text, path in entries:
            page = path if path.suffix == ".md" else path / "index.md"
            children = [child for child in unlisted if child.parent == path and child != page]
            lines += [f"- [{text}]({page})", *(f"  - [{title(source / child)}]({child})" for child in children)]
            for listed in [page, *children]:
                unlisted.pop(listed, None)
    lines += ["\n# Files\n", *(f"- [{title(source / page)}]({page})" for page in unlisted)]
    manual = {page for page in tracked if page.parts[0] == "docs" and page.suffix == ".md"}
    if missing := sorted(map(str, manual - (set(pages) - set(unlisted)))):
        sys.exit(f"error: add these pages to a table in {INDEX}: {', '.join(missing)}")
    return "\n".join(lines) + "\n"


def run(*command: str | Path) -> None:
    """Also fails on a warning, because mdBook only warns when it drops text that looks like an HTML tag."""
    try:
        result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    except FileNotFoundError:
        sys.exit(f"error: {command[0]} is not installed; run .ci/install")
    # The size of the search index is no error. Browsers load the index only for a search.
    warnings = [line for line in result.stdout.splitlines() if "WARN" in line and "search index" not in line]
    if result.returncode or warnings:
        sys.exit(f"{result.stdout}error: {command[0]} failed")


def main() -> None:
    if len(sys.argv) > 2 or any(argument.startswith("-") for argument in sys.argv[1:]):
        sys.exit(__doc__)
    out = Path(sys.argv[1] if sys.argv[1:] else ROOT / "target/site").resolve()
    if out.exists() and not (out / MARKER).exists() and (out.is_file() or any(out.iterdir())):
        sys.exit(f"error: {out} is not an earlier build of the site; name an empty directory")
    tools = Path(os.environ.get("ROWEN_CI_CACHE", "/tmp/rowen-ci-cache"), "tools/site/bin")
    os.environ["PATH"] = f"{tools}{os.pathsep}{os.environ['PATH']}"
    names = subprocess.check_output(["git", "ls-files", "-zco", "--exclude-standard"], cwd=ROOT, text=True)
    tracked = {Path(name) for name in names.split("\0") if (ROOT / name).is_file()}

    with tempfile.TemporaryDirectory(prefix="rowen-site-") as work:
        source = Path(work, "src")
        pages = copy_linked(source, tracked)
        (source / "SUMMARY.md").write_text(summary(source, pages, tracked))
        for name in ["book.toml", "site.css", "mermaid-init.js"]:
            shutil.copy(HERE / name, work)
        run("mdbook-mermaid", "install", work)
        run("mdbook", "build", work, "--dest-dir", out)
    run("lychee", "--offline", "--include-fragments", "--index-files", "index.html", "--no-progress",
        "--extensions", "html", "--no-ignore", out)
    print(f"{len(pages)} pages; open {out / 'index.html'}")


if __name__ == "__main__":
    main()
