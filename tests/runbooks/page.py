"""Extracts the commands of docs/guides/emergencies.md, and checks that a scenario runs all commands of its sections."""

import functools
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

from machines import ROOT, check

PAGE = ROOT / "docs/guides/emergencies.md"
SALES = PAGE.with_name("sales-emergencies.md")
FENCE = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.M | re.S)
TEAMS = PAGE.with_name("users-and-teams.md")
# Has the variants of runbooks for other kinds of deployments.
VARIANTS = PAGE.with_name("deployment.md")

SCENARIOS: dict[str, Callable[[], None]] = {}
COVERED: set[str] = set()


def sections(text: str) -> dict[str, list[str]]:
    """The code blocks under each heading, except diagrams."""
    found: dict[str, list[str]] = {}
    blocks: list[str] = []
    for match in re.finditer(rf"{FENCE.pattern}|^#+ +([^\n]+)", text, FENCE.flags):
        language, block, heading = match.groups()
        if heading:
            check(heading not in found, f"two sections are named {heading}")
            blocks = found[heading] = []
        elif language != "mermaid":
            blocks.append(block)
    return found


def paste(block: str, succeeds: bool = True) -> str:
    """Types a block into an interactive shell with default options, which must stay open. Returns all output."""
    done = subprocess.run(
        ["env", "PS1=", "PS2=", "HISTFILE=", "bash", "--norc", "--noediting", "-i"],
        input=f'{block}echo "status of the block: $?"\n',
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=150,
        start_new_session=True,  # The shell must not take over the terminal of the test.
    )
    output, is_open, rest = done.stdout.partition("status of the block: ")
    check(is_open, f"`{block}` closed the shell: {output[-2000:]}")
    status = int(rest.split()[0])
    check((status == 0) == succeeds, f"`{block}` exited with {status}: {output[-2000:]}")
    return output


class Section:
    def __init__(self, title: str, page: Path = PAGE) -> None:
        self.title, self.blocks = title, sections(page.read_text())[title]

    def run_next(self) -> str:
        """Runs the next code block exactly as it is written, and returns its output."""
        check(self.blocks, f"`{self.title}` has no more commands")
        print(f"{self.title}: {self.blocks[0].splitlines()[0]}")
        return paste(self.blocks.pop(0))


def runbook(*titles: str, page: Path = PAGE) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Registers a scenario, which receives one `Section` for each title."""

    def register(function: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(function)
        def scenario() -> None:
            own = [Section(title, page) for title in titles]
            function(*own)
            for section in own:
                check(not section.blocks, f"these commands of `{section.title}` did not run: {section.blocks}")

        SCENARIOS[function.__name__.replace("_", "-")] = scenario
        COVERED.update(titles)
        return function

    return register


def coverage_errors() -> list[str]:
    titles = set(sections(PAGE.read_text()))
    titles |= {title for page in (SALES, TEAMS) for title in list(sections(page.read_text()))[1:]}
    titles |= {title for title, blocks in sections(VARIANTS.read_text()).items() if blocks}
    errors = [f"the section `{title}` has no scenario" for title in sorted(titles - COVERED)]
    return errors + [f"the page has no section `{title}`" for title in sorted(COVERED - titles)]
