package compare

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/replica"
)

// DescribeRescue returns instructions for saving the messages of an application stream that only the node d.Holder has.
// A unibus backup may not save them: it copies what the two other replicas agree on, because corruption can also bring
// deleted messages back.
func DescribeRescue(d replica.Difference) string {
	_, name, _ := strings.Cut(d.Stream, "/")
	return "A unibus backup may leave them out. To save them, run these commands in that account. " +
		"Skip the first if " + d.Holder + " is already the stream's leader: " +
		bus.Command("nats stream cluster step-down %s --preferred %s; nats backup stream %[1]s DIR", name, d.Holder)
}
