package storedisk

import (
	"fmt"
	"strings"
	"time"
)

// Refusal says why a server must not start. At least one field is set.
type Refusal struct {
	Exchange     *Exchange
	MissingMount string // the mount point at which the store was
	Unreadable   error  // of the record of that mount point
}

// Summary is one line for anybody, without paths or the names of streams. The command that accepts the change may follow it.
func (b *Refusal) Summary() string {
	switch {
	case b.Exchange != nil:
		return "its store was exchanged under the running server, which was killed and stays stopped. " +
			"See which streams may be harmed, and accept the change"
	case b.Unreadable != nil:
		return "it cannot read where its store was, so its server stays stopped. Is the disk mounted? If it is, accept what the node finds"
	}
	return "its store was on a mount that is missing, so its server stays stopped. Is the disk mounted? " +
		"Mount it, and the server starts. Accept the change only if it is meant"
}

// Details returns all that an operator needs for the decision, as lines.
func (b *Refusal) Details() (lines []string) {
	if b.Exchange != nil {
		lines = b.Exchange.describe()
	}
	if b.Unreadable != nil {
		lines = append(lines, fmt.Sprintf("The record of the store's mount cannot be read: %v. Is the disk mounted?", b.Unreadable))
	}
	if b.MissingMount != "" {
		lines = append(lines,
			fmt.Sprintf("The store was on a mount at %s, which is missing. Is the disk mounted?", b.MissingMount),
			"Unless you have copied the store, the node's streams with one replica are empty without it.")
	}
	return lines
}

func (e *Exchange) describe() []string {
	if e.At.IsZero() {
		return []string{"The store was exchanged under the running server, which was killed. No more is known: any stream may be harmed."}
	}
	lines := []string{
		fmt.Sprintf("At %s the store was exchanged under the running server, which was killed.", e.At.Format(time.RFC3339)),
		"The files on which it ran: " + e.FormerLocation,
		"The files that took their place: " + e.Present,
	}
	if len(e.SingleReplica) > 0 {
		lines = append(lines, "May be harmed, and have no replica on another node: "+strings.Join(e.SingleReplica, ", "))
	}
	if len(e.Replicated) > 0 {
		lines = append(lines, "May be harmed on this node: "+strings.Join(e.Replicated, ", "))
	}
	return lines
}
