"""Joins the pictures of `tidelog bench kafka`, and adds notes.

A chart travels without its report. So it names the versions, the machine, and each load in which Kafka was not steady.
"""

import html
import re
import textwrap

LINE_HEIGHT = 22
LINE_CHARACTERS = 100
MARGIN = 20
# The style sheet of the pictures replaces these colours in the dark.
PAPER = "#FFFFFF"
INK = "#1F2328"


def join(pictures, notes):
    """One document with the `pictures` below each other, and then the `notes`."""
    parts = []
    width = top = 0
    for picture in pictures:
        size = re.search(r'<svg width="(\d+)" height="(\d+)"', picture)
        parts.append(f'<g transform="translate(0 {top})">{picture[size.start() :]}</g>')
        width = max(width, int(size[1]))
        top += int(size[2])
    for line in (line for note in notes for line in textwrap.wrap(note, LINE_CHARACTERS)):
        top += LINE_HEIGHT
        style = f'font-family="sans-serif" font-size="14" fill="{INK}"'
        parts.append(f'<text x="{MARGIN}" y="{top}" {style}>{html.escape(line)}</text>')
    height = top + MARGIN
    size = f'width="{width}" height="{height}"'
    head = f'<svg {size} viewBox="0 0 {width} {height}" xmlns="http://www.w3.org/2000/svg">'
    return "\n".join([head, f'<rect {size} fill="{PAPER}"/>', *parts, "</svg>\n"])
