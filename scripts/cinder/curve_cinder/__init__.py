"""A Cinder driver for curve-nbd. docs/design/cinder.md has the reasons for its design.

driver translates Cinder's calls, with specs and attachments. store and targets carry them out, and gateway runs the
commands.
"""

VERSION = "1.0.0"
