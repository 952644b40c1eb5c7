package term

// WarnAlways prints a warning on stderr even with --quiet. It is for a command that succeeds although
// data is lost or access lives on, which whoever runs it from cron must not miss.
func (c *Console) WarnAlways(format string, args ...any) { c.tell("WARNING: "+format, args...) }
