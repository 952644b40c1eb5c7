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
	return "A unibus backup may leave them out. To save them, run these commands in that account. " +
		"Skip the first if " + d.Holder + " is already the stream's leader: " +
		bus.Command("nats stream cluster step-down %s --preferred %s; nats backup stream %[1]s DIR", name, d.Holder)
}
