package storedisk

import (
	"fmt"
	"strings"
	"time"
)

// StartBlocker says why a server must not start. At least one field is set.
type StartBlocker struct {
	Exchange     *Exchange // the disk was swapped under the running server
	MissingMount string    // the mount point where the store used to be
	Unreadable   error     // the error from reading the record of that mount point
}

// Summary describes the problem in one line that is safe to show to anyone, because it has no paths or stream names. It
// is worded so that the command that accepts the change can follow it.
func (b *StartBlocker) Summary() string {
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

// Details returns, as lines of text, everything that an operator needs to decide whether to accept the change of disk.
func (b *StartBlocker) Details() (lines []string) {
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

// describe returns lines of text that tell an operator when the disk was swapped, where the old and new files are, and
// which streams may be harmed.
func (e *Exchange) describe() []string {
	if e.At.IsZero() { // the details couldn't be saved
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
