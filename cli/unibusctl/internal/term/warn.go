package term

import "slices"

// WarnAlways prints a warning on stderr even with --quiet. Use it when a command succeeds although data is lost or
// access remains, so that cron jobs report it too.
func (c *Console) WarnAlways(format string, args ...any) { c.printStderr("WARNING: "+format, args...) }

// WarnOnce is like WarnAlways, but skips a warning that it has printed before.
func (c *Console) WarnOnce(warning string) {
	if !slices.Contains(c.shownWarnings, warning) {
		c.shownWarnings = append(c.shownWarnings, warning)
		c.WarnAlways("%s", warning)
	}
}
