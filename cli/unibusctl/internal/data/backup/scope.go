package backup

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// scopeDomain separates the data that newScope signs from all other signed data in unibus.
const scopeDomain = "unibus/v1/backup-scope\x00"

// Scope says what a backup was asked to include besides the users and permissions.
type Scope struct {
	Messages bool `json:"messages"`
	Files    bool `json:"files"`
	// Skipped is the same for backups that skip the same accounts, and empty if none was skipped.
	Skipped string `json:"skipped,omitempty"`
	// Unnamed is set if the operator chose the file's name, which therefore doesn't say whether a part was unreadable.
	Unnamed bool `json:"unnamed,omitempty"`
}

// Omits describes what a backup with this scope leaves out, such as "messages and files". It returns "" if it leaves out
// nothing. A backup is complete if it omits nothing and every part could be read.
func (s Scope) Omits() string {
	var omitted []string
	if !s.Messages {
		omitted = append(omitted, "messages")
	}
	if !s.Files {
		omitted = append(omitted, "files")
	}
	if s.Messages && s.Skipped != "" {
		omitted = append(omitted, "some streams of accounts")
	}
	return strings.Join(omitted, " and ")
}

// Omits describes what a backup that [Create] has just written is missing. It returns "" for a complete backup.
func (s Summary) Omits() string {
	scope := s.scope
	if s.IncompleteError() != nil {
		scope.Skipped = "unreadable"
	}
	return scope.Omits()
}

// findScope returns what the backup was asked to include. Backups of rc.8 and earlier don't say, but one that has durable
// rooms and no part for their messages must have left them out.
func (r *Restorable) findScope() Scope {
	if r.Scope != nil {
		return *r.Scope
	}
	hasMessages := slices.ContainsFunc(r.counts, func(p PartCount) bool { return strings.HasPrefix(p.Part, messagesPartPrefix) })
	return Scope{Messages: hasMessages || len(r.durableRooms()) == 0, Files: true}
}

func newScope(want Contents, skipped []bus.AppAccount, signer Signer) (Scope, error) {
	scope := Scope{Messages: want.Messages, Files: want.Files}
	if len(skipped) == 0 {
		return scope, nil
	}

	// The header isn't encrypted, and a plain hash would let its readers guess the names. Signatures are deterministic.
	signature, err := signer.Sign(fmt.Append([]byte(scopeDomain), slices.Sorted(slices.Values(skipped))))
	if err != nil {
		return scope, fmt.Errorf("cannot sign the backup: %w", err)
	}
	digest := sha256.Sum256(signature)
	scope.Skipped = hex.EncodeToString(digest[:16])
	return scope, nil
}

// isWithin reports whether other includes everything that s does. The accounts' streams come with the messages.
func (s Scope) isWithin(other Scope) bool {
	hasMessages := other.Messages && (other.Skipped == "" || other.Skipped == s.Skipped)
	return (hasMessages || !s.Messages) && (other.Files || !s.Files)
}

// scopeOf returns the most that a backup may contain, and whether its header and name prove that it contains all of
// that. Backups of rc.8 and earlier don't say what they lack.
func scopeOf(path string) (_ Scope, isProven bool) {
	head, err := ReadHead(path)
	if err != nil || head.Scope == nil {
		return Scope{Messages: true, Files: true}, false
	}
	return *head.Scope, !head.Scope.Unnamed && !strings.HasSuffix(path, incompleteSuffix)
}
