"""Draws the rates and CPU times of systems as a bar chart in SVG."""

import statistics
from dataclasses import dataclass

from systems import OURS, Figure

OUR_COLOUR, OTHER_COLOUR = "#0b6bcb", "#6b7280"
WIDTH, CPU_LEFT, RATE_LEFT, MAX_BAR_WIDTH = 900, 320, 610, 220


@dataclass(frozen=True)
class Bars:
    """The medians of a system, as multiples of those of a baseline.

    The speed of a machine varies from day to day, so absolute figures would disagree with those of other benchmarks.
    """

    system: str
    multiples: Figure

    @staticmethod
    def of(system: str, rounds: list[Figure], baseline_rounds: list[Figure]) -> "Bars":
        own, baseline = median(rounds), median(baseline_rounds)
        return Bars(system, Figure(own.rate / baseline.rate, own.cpu / baseline.cpu))


def median(rounds: list[Figure]) -> Figure:
    return Figure(statistics.median(figure.rate for figure in rounds), statistics.median(figure.cpu for figure in rounds))


def draw(heading: str, groups: dict[str, list[Bars]]) -> str:
    """CPU time comes first, because each system has its own load generator, which may limit its rate."""
    multiples = [bars.multiples for group in groups.values() for bars in group]
    most_cpu, highest_rate = max(figure.cpu for figure in multiples), max(figure.rate for figure in multiples)
    y = 52
    parts = [
        f'<text x="10" y="24" font-size="15" font-weight="bold">{heading}</text>',
        f'<text x="{CPU_LEFT}" y="{y}">CPU per message (less is better)</text>',
        f'<text x="{RATE_LEFT}" y="{y}">rate (more is better)</text>',
    ]
    for title, group in groups.items():
        y += 28
        parts.append(f'<text x="10" y="{y}" font-weight="bold">{title}</text>')
        for bars in group:
            y += 20
            parts.append(f'<text x="10" y="{y}">{bars.system}</text>')
            colour = OUR_COLOUR if bars.system.startswith(OURS) else OTHER_COLOUR
            for x, multiple, maximum in [(CPU_LEFT, bars.multiples.cpu, most_cpu), (RATE_LEFT, bars.multiples.rate, highest_rate)]:
                width = round(MAX_BAR_WIDTH * multiple / maximum)
                parts.append(f'<rect x="{x}" y="{y - 12}" width="{width}" height="15" fill="{colour}"/>')
                parts.append(f'<text x="{x + width + 6}" y="{y}">{multiple:,.2f}&#215;</text>')
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y + 16}" font-family="sans-serif" font-size="13">'
    return "\n".join([head, '<rect width="100%" height="100%" fill="white"/>', *parts, "</svg>\n"])
