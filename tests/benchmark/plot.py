"""Draws a horizontal bar chart as SVG for report.py, with only the standard library."""

import dataclasses
import html
import pathlib
import subprocess
import sys

FINISH = pathlib.Path(__file__).resolve().parents[2] / "docs/diagrams/finish.py"

# Lengths are in pixels.
WIDTH = 800
MARGIN = 16
BARS_LEFT = 330
LONGEST_BAR = 380
ROW_HEIGHT = 24
BAR_HEIGHT = 16

# docs/diagrams/dark.css replaces these colours in dark mode, except for the grey, which suits both modes.
INK = "#24292f"
GROUND = "#ffffff"
BLUE = "#225588"
GREY = "#8c959f"


@dataclasses.dataclass(frozen=True)
class Bar:
    label: str
    value: float
    spread: tuple[float, float]  # the ends of a line across the bar's tip
    value_text: str
    is_highlighted: bool


def text(x: float, middle: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.1f}" y="{middle + 5}" {attributes}>{html.escape(content)}</text>'


def shapes_of(bar: Bar, middle: int, pixels_per_unit: float) -> list[str]:
    """Returns the SVG elements of one row, whose vertical centre is `middle`."""
    lower, upper = (BARS_LEFT + end * pixels_per_unit for end in bar.spread)
    label_colour, bar_colour = (BLUE, BLUE) if bar.is_highlighted else (INK, GREY)
    return [
        text(BARS_LEFT - 8, middle, bar.label, f'text-anchor="end" fill="{label_colour}"'),
        f'<rect x="{BARS_LEFT}" y="{middle - BAR_HEIGHT // 2}" width="{bar.value * pixels_per_unit:.1f}" '
        f'height="{BAR_HEIGHT}" fill="{bar_colour}"/>',
        f'<path d="M{lower:.1f} {middle}H{upper:.1f}" stroke="{INK}" stroke-width="1.5"/>',
        text(upper + 6, middle, bar.value_text, f'fill="{label_colour}"'),
    ]


def draw(path: pathlib.Path, title: str, groups: dict[str, list[Bar]]) -> None:
    """Writes a chart with each group of bars under its heading. All bars share one linear scale from zero."""
    pixels_per_unit = LONGEST_BAR / max(bar.spread[1] for bars in groups.values() for bar in bars)
    y = ROW_HEIGHT
    shapes = [text(MARGIN, y, title, 'font-size="16" font-weight="bold"')]
    for heading, bars in groups.items():
        y += ROW_HEIGHT * 3 // 2
        shapes.append(text(BARS_LEFT, y, heading, 'font-weight="bold"'))
        for bar in bars:
            y += ROW_HEIGHT
            shapes += shapes_of(bar, y, pixels_per_unit)
    height = y + ROW_HEIGHT
    path.write_text("\n".join([
        f'<svg width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" xmlns="http://www.w3.org/2000/svg" '
        f'font-family="Helvetica,Arial,sans-serif" font-size="13" fill="{INK}">',
        f'<rect width="{WIDTH}" height="{height}" fill="{GROUND}"/>',
        *shapes,
        "</svg>",
    ]), encoding="utf-8")

    description = " ".join(f"{heading}. " + " ".join(f"{bar.label}: {bar.value_text}." for bar in bars)
                           for heading, bars in groups.items())
    subprocess.run([sys.executable, FINISH, path, title, description], check=True)
