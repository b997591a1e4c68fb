#!/usr/bin/env python3
"""Records the latest measurements in `figures.csv`, and generates the documentation's tables from them.

A new measurement replaces the previous one even if it is worse. The baselines in `results.csv` never change.

Each row of `figures.csv` describes one number:

  benchmark, name         Together, the number's name: BENCHMARK.NAME.
  figure, case, measure   Select figures of the report BENCHMARK.json, as in `results.csv` (see `compare.py --help`).
                          They are empty for a number that is recorded only with `set`.
  pick                    `max` or `min`: the result that counts if several figures match.
  unit                    The unit of the value, which is also its unit in the report.
  value, commit, machine  The latest measurement. They are empty if there is none.
  release                 The release that was measured, or VERSION-dev for a commit that led up to that release. It is
                          stored, because a shallow clone lacks the commit.

`tables.txt` has a template for each table, after a line `[TABLE]`. `{BENCHMARK.NAME}` stands for a value, and
`{BENCHMARK.NAME target}` for its target. `{BENCHMARK.NAME ±}` is a signed difference without its unit, followed by the
standard error BENCHMARK.NAME_error. `{PATTERN range}` is the lowest and highest of the differences whose names match
a shell pattern. A page includes the table between the lines `<!-- generated: TABLE -->` and `<!-- end -->`. The table
`missed-targets` has no template, and is generated from `results.csv`.

Each table names the release, commit and machine of its figures. The README's tables name only the release.
"""

import argparse
import fcntl
import os
import re
import subprocess
import sys
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from dev.benches.compare import (  # noqa: E402
    Failure,
    Row,
    format_rows,
    is_worse,
    read_figures,
    read_rows,
    select,
    short,
    title,
)

BLOCK = re.compile(r"^<!-- generated: (\S+) -->\n(?:(?!<!--).*\n)*<!-- end -->$", re.M)
PLACEHOLDER = re.compile(r"\{(.*?)( target| ±| range)?\}")
RELEASE = re.compile(r"\d+\.\d+\.\d+(-dev)?")
SECONDS = {"s": 1, "ms": 1e-3, "µs": 1e-6}
PICKS = {"max": max, "min": min}

# The rows of `figures.csv`, by name.
Figures = dict[str, Row]
# The rows of `results.csv` that have a target, by the name of their figure.
Targets = dict[str, Row]


def quantity(value: float, unit: str) -> str:
    """Formats a value in a convenient unit."""
    if unit in SECONDS:
        seconds = value * SECONDS[unit]
        if seconds > 120:
            return "{} min {} s".format(*divmod(round(seconds), 60)).removesuffix(" 0 s")
        unit = next((name for name, size in SECONDS.items() if abs(seconds) >= size), unit)
        value = seconds / SECONDS[unit]
    elif unit == "bytes":
        value, unit = value / 1e6, "MB"
    value, scale = (value / 1e6, " million") if value >= 1e6 else (value, "")
    # Percentages and counts are often compared by their last digits.
    number = f"{round(value, 3) if unit in ('%', '') else float(short(value, 3)):,g}{scale}"
    return {"$": f"${number}", "%": f"{number}%", "×": f"{number}×", "": number}.get(unit, f"{number} {unit}")


def signed(value: float) -> str:
    return f"{value:+z.1f}".replace("-", "−")


def matching(pattern: str, figures: Figures) -> list[Row]:
    """Returns the measured figures whose names match a shell pattern."""
    found = [figure for name, figure in figures.items() if fnmatchcase(name, pattern)]
    if not found:
        raise Failure(f"tables.txt: {pattern} matches no figure")
    return [figure for figure in found if figure["value"]]


def origin(figure: Row, release_only: bool) -> str:
    if not RELEASE.fullmatch(figure["release"]):
        raise Failure(f"figures.csv: {figure['benchmark']}.{figure['name']} has a value, but no valid release")
    if release_only:
        return figure["release"]
    commit = re.sub(r"^\w+", r"`\g<0>`", figure["commit"])
    return f"{figure['release']} ({commit}, {figure['machine']})"


def find_release(root: Path, commit: str) -> str:
    """Returns the release that a commit is, or else the version that it was developing."""
    table = (root / "dev/xtask/src/releases.rs").read_text()
    for version, released in re.findall(r'version: "(.+)",\s+commit: "(\w+)"', table):
        if released.startswith(commit):
            return str(version)
    show = ["git", "-C", str(root), "show", f"{commit}:Cargo.toml"]
    manifest = subprocess.run(show, capture_output=True, text=True, check=False).stdout
    if not (found := re.search(r'^version = "(\d+\.\d+\.\d+)"', manifest, re.M)):
        raise Failure(f"cannot read the version of commit {commit}; fetch that commit")
    return f"{found[1]}-dev"


def find_targets(figures: Figures, results: list[Row]) -> Targets:
    def selector(row: Row, pick: str) -> tuple[str, ...]:
        return row["benchmark"], row["figure"], row["case"], row["measure"], pick

    names = {selector(figure, figure["pick"]): name for name, figure in figures.items()}
    targets = {}
    for row in results:
        if row["target"]:
            name = names.get(selector(row, "max" if row["better"] == "lower" else "min"))
            if not name or not row["label"]:
                raise Failure(f"{row['benchmark']}: {title(row)}: a target needs a label and a row in figures.csv")
            targets[name] = row
    return targets


def missed_targets(figures: Figures, targets: Targets) -> str:
    """Returns a template with the targets that are missed or have no measurement."""
    lines = ["| Measurement | Result | Target |", "|---|---|---|"]
    for name, row in targets.items():
        value = figures[name]["value"]
        if not value or is_worse(row, float(value), float(row["target"])):
            bound = "at most" if row["better"] == "lower" else "at least"
            lines.append(f"| {row['label']} | {{{name}}} | {bound} {{{name} target}} |")
    return "\n".join(lines)


def render(template: str, figures: Figures, targets: Targets, release_only: bool) -> str:
    """Fills in a table. Its origin goes into a caption, or into a column if it has commits and differs between rows."""

    def cell(match: re.Match[str]) -> str:
        name, form = match.groups()
        if form == " range":
            values = [float(figure["value"]) for figure in matching(name, figures)]
            return f"{signed(min(values))} to {signed(max(values))}" if values else "–"
        is_target, error = form == " target", figures.get(f"{name}_error")
        if name not in (targets if is_target else figures) or (form == " ±" and not error):
            raise Failure(f"tables.txt: {match[0]} is not defined")
        value = targets[name]["target"] if is_target else figures[name]["value"]
        if value and error and form == " ±":
            return f"{signed(float(value))} ± {float(error['value']):.1f}"
        return quantity(float(value), figures[name]["unit"]) if value else "–"

    def origins(text: str) -> str:
        names = [name for name, form in PLACEHOLDER.findall(text) if form != " target"]
        used = [figure for name in names for figure in matching(name, figures)]
        return " and ".join(dict.fromkeys(origin(figure, release_only) for figure in used))

    table = PLACEHOLDER.sub(cell, template)
    by_row = [origins(template)] if release_only else [origins(line) for line in template.splitlines()[2:]]
    if release_only and not any(by_row):
        return table
    if len(distinct := set(by_row) - {""}) == 1:
        return f"{table}\n\nMeasured with Rowen {distinct.pop()}."
    column = [" Measured with |", "---|", *(f" {text or '–'} |" for text in by_row)]
    return "\n".join(line + last for line, last in zip(table.splitlines(), column))


def outdated_pages(root: Path, figures: Figures) -> dict[Path, str]:
    """Returns the correct text of each page that differs from the figures."""
    targets = find_targets(figures, read_rows(root / "dev/benches/results.csv"))
    parts = re.split(r"^\[(\S+)\]$", (root / "dev/benches/tables.txt").read_text(), flags=re.M)
    templates = dict(zip(parts[1::2], parts[2::2])) | {"missed-targets": missed_targets(figures, targets)}
    unused = set(templates)

    def block(match: re.Match[str], release_only: bool) -> str:
        if (name := match[1]) not in templates:
            raise Failure(f"tables.txt has no table {name}")
        unused.discard(name)
        table = render(templates[name].strip(), figures, targets, release_only)
        return f"<!-- generated: {name} -->\n{table}\n<!-- end -->"

    pages = {}
    for path in sorted([*root.glob("*.md"), *root.glob("docs/**/*.md")]):
        old = path.read_text()
        new, count = BLOCK.subn(partial(block, release_only=path == root / "README.md"), old)
        if count != len(re.findall("^<!-- generated:", old, re.M)):
            raise Failure(f"{path.relative_to(root)}: a generated table lacks its `<!-- end -->` line")
        if new != old:
            pages[path] = new
    if unused:
        raise Failure(f"no page includes these tables: {', '.join(sorted(unused))}")
    return pages


def reported_values(path: Path, figures: Figures) -> dict[str, str]:
    own = {name: row for name, row in figures.items() if row["benchmark"] == path.stem and row["figure"]}
    if not own:
        raise Failure(f"figures.csv selects nothing from a report named {path.name}")
    report = read_figures(path)
    return {name: short(PICKS[row["pick"]](select(row, report))) for name, row in own.items()}


def assigned_value(text: str, figures: Figures) -> dict[str, str]:
    name, _, value = text.partition("=")
    if name not in figures:
        raise Failure(f"figures.csv has no figure {name}")
    if not re.fullmatch(r"-?\d+(\.\d+)?", value):
        raise Failure(f"{text}: expected a plain number (the unit is {figures[name]['unit'] or 'a count'})")
    return {name: value}


def run(args: argparse.Namespace) -> None:
    path = args.root / "dev/benches/figures.csv"
    rows = read_rows(path)
    figures = {f"{row['benchmark']}.{row['name']}": row for row in rows}
    if len(figures) != len(rows):
        raise Failure("figures.csv has two rows with the same name")
    if args.command in ("record", "set"):
        machine = " ".join(args.machine.replace("|", " ").split())
        if not re.fullmatch(r"[0-9a-f]{7,40}", args.commit) or not machine:
            raise Failure("--commit must be a hash, and --machine must not be empty")
        release = find_release(args.root, args.commit)
        for source in args.sources:
            for name, value in args.read(source, figures).items():
                figures[name].update(value=value, release=release, commit=args.commit[:8], machine=machine)

    pages = outdated_pages(args.root, figures)
    if args.command != "check":
        for file, text in ({path: format_rows(rows)} | pages).items():
            # An interrupted write must not truncate a page.
            temporary = file.with_suffix(".tmp")
            temporary.write_text(text)
            temporary.replace(file)
    elif pages:
        names = ", ".join(str(page.relative_to(args.root)) for page in pages)
        raise Failure(f"the tables in {names} differ from the recorded figures; run `dev/benches/figures.py write`")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--root", type=Path, default=Path(__file__).resolve().parents[2], help="the checkout to use")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("check", help="fail if a page differs from the recorded figures")
    commands.add_parser("write", help="generate the tables")
    record = commands.add_parser("record", help="record the figures of reports, and generate the tables")
    record.add_argument("sources", nargs="+", type=Path, metavar="BENCHMARK.json")
    record.set_defaults(read=reported_values)
    assign = commands.add_parser("set", help="record single values, and generate the tables")
    assign.add_argument("sources", nargs="+", metavar="BENCHMARK.NAME=VALUE")
    assign.set_defaults(read=assigned_value)
    for command in (record, assign):
        command.add_argument("--commit", required=True, metavar="HASH", help="the commit that was measured")
        command.add_argument("--machine", required=True, metavar="TEXT", help="the processor and number of cores")
    args = parser.parse_args()
    try:
        # Benchmarks can finish at the same time. The lock is on the directory, because the files are replaced.
        fcntl.flock(os.open(args.root / "dev/benches", os.O_RDONLY), fcntl.LOCK_EX)
        run(args)
    except (Failure, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
