"""Takes a screenshot of every console page in both themes and at phone width, on an empty and on a busy cluster.

ROWEN=target/release/rowen dev/console/screenshots.sh [--out DIRECTORY | --docs]
"""

import argparse
import io
import os
import tempfile
from pathlib import Path
from typing import Any

import showcase
from clusters import Cluster
from PIL import Image
from playwright.sync_api import Browser, Page, expect, sync_playwright

ROOT = Path(__file__).resolve().parents[2]
DESKTOP = {"width": 1280, "height": 800}
VIEWS: dict[str, dict[str, Any]] = {
    "light": {"color_scheme": "light", "viewport": DESKTOP},
    "dark": {"color_scheme": "dark", "viewport": DESKTOP},
    "phone": {"color_scheme": "light", "viewport": {"width": 375, "height": 740}},
}
# The page and the element of each picture in docs/.
PICTURES = {
    "console.png": ("fleet", "body"),
    "images/console-gpus.png": ("job-running", "#samples"),
    "images/console-queue.png": ("queue-edit", "main form"),
    "images/console-earnings.png": ("earnings", ".columns"),
    "images/console-playground.png": ("playground", "#chat"),
}
PICTURE_LIMIT_BYTES = 150_000


def visit(page: Page, cluster: Cluster, path: str) -> None:
    page.goto(f"http://{cluster.addresses[0]}/console/{path}")
    if page.locator("body[data-events]").count():
        expect(page.locator("#connection")).to_have_text("Live")
    if page.locator("#log").count() and page.get_by_role("group", name="Workers").count():
        expect(page.locator("#log")).not_to_be_empty()
    use(page, cluster, path)


def use(page: Page, cluster: Cluster, path: str) -> None:
    """Fills the pages that are blank until the user acts."""
    if path.endswith("/terminal"):
        page.get_by_role("button", name="Start a shell").click()
        expect(page.locator("#status")).to_have_text("Connected.")
        page.keyboard.type("env | grep --color CUDA\n")
        expect(page.locator("#screen")).to_contain_text("CUDA_VISIBLE_DEVICES")
    elif page.locator("#chat").count():
        key = cluster.run("key", "create", f"chat-{os.urandom(2).hex()}", "--tenant", "acme")
        page.get_by_label("API key").fill(key)
        page.get_by_label("Maximum output tokens").fill("40")
        page.get_by_label("Message").fill("What is gang scheduling?")
        page.get_by_role("button", name="Send").click()
        expect(page.locator("#status")).to_contain_text("output tokens")
    elif path == "queues/product/edit":
        page.get_by_label("Guaranteed GPUs").fill("8")
        page.get_by_label("Cancel idle jobs after").fill("2h")
        page.get_by_role("button", name="Preview").click()
        expect(page.locator("#preview")).to_be_visible()


def shoot_all(browser: Browser, cluster: Cluster, prefix: Path) -> None:
    pages = showcase.pages(cluster)
    for view, options in VIEWS.items():
        with browser.new_context(**options) as context:
            page = context.new_page()
            for name, path in pages.items():
                visit(page, cluster, path)
                page.screenshot(path=f"{prefix}-{name}-{view}.png", full_page=True)


def shoot_docs(browser: Browser, cluster: Cluster) -> None:
    pages = showcase.pages(cluster)
    with browser.new_context(viewport=DESKTOP, device_scale_factor=1.5) as context:
        page = context.new_page()
        for name, (shown, selector) in PICTURES.items():
            visit(page, cluster, pages[shown])
            # A live element can be replaced at any time, so its area is captured instead.
            area = page.evaluate("(one) => document.querySelector(one).getBoundingClientRect().toJSON()", selector)
            clip = {key: area[key] for key in ("x", "y", "width", "height")}
            picture = Image.open(io.BytesIO(page.screenshot(clip=clip, full_page=True))).convert("RGB")
            file = ROOT / "docs" / name
            picture.quantize(256, Image.Quantize.MAXCOVERAGE, dither=Image.Dither.NONE).save(file, optimize=True)
            if (size := file.stat().st_size) > PICTURE_LIMIT_BYTES:
                raise SystemExit(f"{file} has {size} bytes, but the limit is {PICTURE_LIMIT_BYTES}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--out", type=Path, default=ROOT / "target/console", help="[default: target/console]")
    parser.add_argument("--docs", "--readme", action="store_true", help="write only the pictures in docs/")
    args = parser.parse_args()
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=os.environ["CHROMIUM"])
        if args.docs:
            with tempfile.TemporaryDirectory() as directory, showcase.busy(Path(directory)) as cluster:
                shoot_docs(browser, cluster)
        else:
            args.out.mkdir(parents=True, exist_ok=True)
            for name, start in (("empty", showcase.empty), ("busy", showcase.busy)):
                with tempfile.TemporaryDirectory() as directory, start(Path(directory)) as cluster:
                    shoot_all(browser, cluster, args.out / name)
    print(f"wrote {ROOT / 'docs' if args.docs else args.out}")


if __name__ == "__main__":
    main()
