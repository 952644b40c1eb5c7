package compare

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
)

// DescribeRescue says how to save the messages of an application account that only d.Holder has. A backup does not: damage can also
// bring deleted messages back, so it copies what the two other replicas agree on.
func DescribeRescue(d replica.Difference) string {
	_, name, _ := strings.Cut(d.Stream, "/")
	return "A backup of unibus may leave them out. To save them, in that account: " +
		bus.Command("nats stream cluster step-down %s --preferred %s; nats backup stream %[1]s DIR", name, d.Holder)
}
