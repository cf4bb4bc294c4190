"""Measures one build, and rewrites the tables and the chart of docs/performance.md."""

import math
import re
import sys
from html import escape
from pathlib import Path

from measurements import ROOT, Measurements
from tables import TABLES, Row

PAGE = ROOT / "docs/performance.md"


def rounded(value: float, unit: str = "") -> str:
    """Runs vary too much for a third digit."""
    return f"{float(f'{value:.2g}'):,.10g}{unit}"


def markdown(rows: list[Row]) -> str:
    lines = [["Measure", "Highwater", "Peer", "Ratio"], ["---"] * 4]
    for row in rows:
        peer = f"{row.peer}: {rounded(row.theirs, row.unit)}" if row.peer else ""
        lines.append([row.name, rounded(row.ours, row.unit), peer, rounded(row.ratio()) if row.has_ratio() else ""])
    columns = 4 if any(row.peer for row in rows) else 2
    return "".join(f"| {' | '.join(line[:columns])} |\n" for line in lines)


def chart(rows: list[Row]) -> str:
    """Bars on a logarithmic scale, to the left of the axis where Highwater loses."""
    axis, reach, step = 660, 170, 20
    scale = reach / max(abs(math.log(row.ratio())) for row in rows)
    height = step * (len(rows) + 2)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 880 {height}" font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="{axis - 8}" y="18" text-anchor="end">The peer is better</text>',
        f'<text x="{axis + 8}" y="18">Highwater is better</text>',
        f'<path d="M{axis} 6V{height}" stroke="gray"/>',
    ]
    for number, row in enumerate(rows):
        y, length = step * (number + 2), round(scale * math.log(row.ratio()))
        color, anchor, gap = ("#1f6fb2", "start", 5) if length >= 0 else ("#c8551b", "end", -5)
        parts += [
            f'<text x="8" y="{y}">{escape(row.name.replace("`", ""))}</text>',
            f'<text x="330" y="{y}" fill="#555">{escape(row.peer)}</text>',
            f'<path d="M{axis} {y - 4}h{length}" stroke="{color}" stroke-width="13"/>',
            f'<text x="{axis + length + gap}" y="{y}" text-anchor="{anchor}">{rounded(row.ratio())}</text>',
        ]
    return "\n".join([*parts, "</svg>\n"])


def main() -> None:
    measurements = Measurements(Path(sys.argv[1]).resolve())
    measurements.run()
    page, compared = PAGE.read_text(), []
    for table in TABLES:
        rows, marker = table(measurements), f"<!-- {table.__name__} -->\n\n"
        page, count = re.subn(marker + r"(\|.*\n)+", marker + markdown(rows), page)
        if count != 1:
            sys.exit(f"{PAGE} needs one table after {marker.strip()}")
        compared += [row for row in rows if row.has_ratio()]
    PAGE.write_text(page)
    PAGE.with_suffix(".svg").write_text(chart(compared))
    print(f"Wrote {PAGE}. Check its method and the README's headlines. The full output is in {measurements.folder}")


if __name__ == "__main__":
    main()
