package term

// WarnAlways prints a warning on stderr even with --quiet. Use it when a command succeeds although data is lost or
// access remains, so that cron jobs report it too.
func (c *Console) WarnAlways(format string, args ...any) { c.printStderr("WARNING: "+format, args...) }
