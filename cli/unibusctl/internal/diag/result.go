package diag

// CheckResult is the result of a check command: a Nagios exit code (0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN) and one line
// for stdout. With --json the command prints its own object instead of the line.
type CheckResult struct {
	Code int
	Line string
}

// NewCheckResult returns the result for a status line of the given severity.
func NewCheckResult(s Severity, line string) CheckResult {
	return CheckResult{Code: int(s), Line: line}
}

func (r *CheckResult) Error() string { return r.Line }
