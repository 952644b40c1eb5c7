package term

import "unibus.internal/cli/unibusctl/internal/wording"

// ForStdout returns the current wording if stdout is a terminal, and otherwise the released one.
func (c *Console) ForStdout(t wording.Text) string {
	if c.IsPretty() {
		return t.Current()
	}
	return t.Released
}

// forStderr returns the current wording if stderr is a terminal, and otherwise the released one.
func (c *Console) forStderr(t wording.Text) string {
	if _, isTerminal := c.Err.size(); isTerminal {
		return t.Current()
	}
	return t.Released
}

// Reportf is like Printf, for a line that has a Text among its arguments. It prints the wording that suits stdout.
func (c *Console) Reportf(format string, args ...any) error {
	return c.Printf("%s", c.ForStdout(wording.Textf(format, args...)))
}
