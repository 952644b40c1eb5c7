package bus

import (
	"time"
	"unicode/utf8"
)

const (
	// ForwarderTimeout is how long a forwarder's record may go without an update before its worker is considered gone. The
	// worker renews the record every 2 s, and a failover takes less than this.
	ForwarderTimeout = 30 * time.Second
	// StalledSubscriberName is the name under which `unibusctl sub --exec` appears among the forwarders while it is
	// stalled. That command keeps its position elsewhere, so the record counts only while it has a worker.
	StalledSubscriberName HookName = "stalled-sub-exec"
)

// Forward is the stored state of a forwarder, which delivers a durable room's messages to an external target. It records
// the position in the room and the active worker. A forwarder belongs to one user, and machines that use the same identity
// share it.
type Forward struct {
	V      int        `json:"v"`
	Room   RoomID     `json:"room" doc:"The ID of the room whose messages are forwarded to another system."`
	User   UserKey    `json:"user" doc:"The public key, in hex, of the user that the forwarding process logs in as."`
	Name   HookName   `json:"name" doc:"The name of the forwarder, which is a process that delivers a room's messages to another system."`
	Next   uint64     `json:"next" doc:"The sequence number of the first message that hasn't been forwarded yet."`
	At     time.Time  `json:"at,omitzero" doc:"The timestamp of the last room message that was forwarded to the other system, if there is one."`
	Holder string     `json:"holder" doc:"The process that is currently forwarding the room's messages to the other system, as HOST/PROCESS. Empty if it shut down normally and no other has taken over."`
	Since  time.Time  `json:"since" doc:"When the current process took over forwarding the room's messages to the other system."`
	Stuck  *time.Time `json:"stuck,omitempty" doc:"When forwarding started to fail. Omitted while it works."`
	Why    string     `json:"why,omitempty" doc:"The most recent error from the system that the messages are forwarded to. Empty for an encrypted room, because an error could reveal a message's contents."`
	Ended  bool       `json:"ended,omitempty" doc:"True if the forwarder (a process that delivers a room's messages to another system) was removed."`
}

// Validate checks that the stored state of a forwarder is well formed. No access decision depends on it.
func (f Forward) Validate() error {
	if _, err := ParseRoomID(string(f.Room)); err != nil {
		return err
	}
	if _, err := ParseHookName(string(f.Name)); err != nil {
		return err
	}

	const maxHolderLength, maxWhyLength = 100, 300

	// The record version V must be 1, and Next is a stream sequence number, which starts at 1. Holder names the active
	// worker, and Why is the delivery target's error text.
	if f.V != 1 || f.Next == 0 || len(f.Holder) > maxHolderLength || len(f.Why) > maxWhyLength ||
		!utf8.ValidString(f.Holder+f.Why) {
		return E(Invalid, "invalid state of forwarder %s", f.Name)
	}
	return nil
}

// The states of a forwarder.
const (
	ForwarderActive   = "works"
	ForwarderStalled  = "stuck"  // stalled: delivery to the target fails
	ForwarderNoWorker = "unheld" // no active worker
)

// ForwardInfo is a forwarder as the API describes it.
type ForwardInfo struct {
	Forward
	Handle   Handle    `json:"handle" doc:"The username that the forwarding process logs in as."`
	Seen     time.Time `json:"seen" doc:"When the process that forwards the room's messages to another system last saved its progress."`
	Is       string    `json:"is" doc:"The forwarder's status: works (the room's messages are reaching the other system), stuck (that system rejects them) or unheld (no process is running the forwarder)."`
	Revision uint64    `json:"revision" doc:"The version number of the forwarder's saved state, or 0 if it has never been saved. Send it with the next save, which fails if another process has saved since."`
}

// Status returns a forwarder's status: without a worker, stalled, or active. seen is when its record was last updated.
// A worker that hasn't updated it within ForwarderTimeout counts as gone.
func (f Forward) Status(seen, now time.Time) string {
	switch {
	case f.Holder == "" || now.Sub(seen) > ForwarderTimeout:
		return ForwarderNoWorker
	case f.Stuck != nil: // delivery is failing
		return ForwarderStalled
	}
	return ForwarderActive
}
