"""Takes a screenshot of every console page in both themes and at phone width, on an empty and on a busy cluster.

ROWEN=target/release/rowen dev/console/screenshots.sh [--out DIRECTORY | --readme]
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
README_PICTURE = ROOT / "docs/console.png"
README_LIMIT_BYTES = 150_000


def visit(page: Page, cluster: Cluster, path: str) -> None:
    page.goto(f"http://{cluster.addresses[0]}/console/{path}")
    if page.locator("body[data-events]").count():
        expect(page.locator("#connection")).to_have_text("Live")
    if page.locator("#log").count() and page.get_by_role("group", name="Workers").count():
        expect(page.locator("#log")).not_to_be_empty()


def shoot_all(browser: Browser, cluster: Cluster, prefix: Path) -> None:
    pages = showcase.pages(cluster)
    for view, options in VIEWS.items():
        with browser.new_context(**options) as context:
            page = context.new_page()
            for name, path in pages.items():
                visit(page, cluster, path)
                page.screenshot(path=f"{prefix}-{name}-{view}.png", full_page=True)


def shoot_readme(browser: Browser, cluster: Cluster) -> None:
    with browser.new_context(viewport=DESKTOP, device_scale_factor=1.5) as context:
        page = context.new_page()
        visit(page, cluster, "fleet")
        card = page.locator("#fleet").bounding_box()
        assert card is not None
        page.set_viewport_size({"width": DESKTOP["width"], "height": round(card["y"] + card["height"]) + 20})
        picture = Image.open(io.BytesIO(page.screenshot())).convert("RGB")
    picture.quantize(256, Image.Quantize.MAXCOVERAGE, dither=Image.Dither.NONE).save(README_PICTURE, optimize=True)
    if (size := README_PICTURE.stat().st_size) > README_LIMIT_BYTES:
        raise SystemExit(f"{README_PICTURE} has {size} bytes, but the limit is {README_LIMIT_BYTES}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--out", type=Path, default=ROOT / "target/console", help="[default: target/console]")
    parser.add_argument("--readme", action="store_true", help="write only the README's picture, docs/console.png")
    args = parser.parse_args()
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=os.environ["CHROMIUM"])
        if args.readme:
            with tempfile.TemporaryDirectory() as directory, showcase.busy(Path(directory)) as cluster:
                shoot_readme(browser, cluster)
        else:
            args.out.mkdir(parents=True, exist_ok=True)
            for name, start in (("empty", showcase.empty), ("busy", showcase.busy)):
                with tempfile.TemporaryDirectory() as directory, start(Path(directory)) as cluster:
                    shoot_all(browser, cluster, args.out / name)
    print(f"wrote {README_PICTURE if args.readme else args.out}")


if __name__ == "__main__":
    main()
