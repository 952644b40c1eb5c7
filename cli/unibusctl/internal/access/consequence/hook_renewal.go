package consequence

import (
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// DescribeRepeatedRenewal returns a warning about renewing a hook whose last renewal is still in its grace period, or else "".
// People try that to end the old secret sooner, and break the sender instead.
func DescribeRepeatedRenewal(hook bus.HookInfo) string {
	end := record.OldSecretEnd(hook)
	if end == nil {
		return ""
	}
	return fmt.Sprintf("hook %s has already been renewed, and its old secret expires at %s. Renewing it again doesn't end that secret "+
		"sooner, but makes the newest one expire within an hour too", hook.Name, wording.FormatTime(end))
}
