package backup

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// scopeDomain separates the data that disguise signs from all other signed data in unibus.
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
// rooms or users of accounts, and no part for any of their messages, must have left them out.
func (r *Restorable) findScope() Scope {
	if r.Scope != nil {
		return *r.Scope
	}
	hasMessages := slices.ContainsFunc(r.counts, func(p PartCount) bool {
		return strings.HasPrefix(p.Part, messagesPartPrefix) || IsAccountPart(p.Part)
	})
	hasAccounts := slices.ContainsFunc(r.snap.Users().Users(), func(u access.UserRevision) bool {
		return slices.ContainsFunc(u.AccountGrants(), func(g record.AccountGrant) bool { return g.IsValidAt(r.CreatedAt) })
	})
	return Scope{Messages: hasMessages || (len(r.durableRooms()) == 0 && !hasAccounts), Files: true}
}

func newScope(want Contents, skipped []bus.AppAccount, signer Signer) (scope Scope, err error) {
	scope = Scope{Messages: want.Messages, Files: want.Files}
	if len(skipped) > 0 {
		scope.Skipped, err = disguise(fmt.Sprint(slices.Sorted(slices.Values(skipped))), signer)
	}
	return scope, err
}

// disguise returns a digest that can stand for names outside a backup's encrypted part. A plain hash would let readers
// guess the names. Signatures are deterministic, so the same signer always gets the same digest.
func disguise(names string, signer Signer) (string, error) {
	signature, err := signer.Sign([]byte(scopeDomain + names))
	if err != nil {
		return "", fmt.Errorf("cannot sign the backup: %w", err)
	}
	digest := sha256.Sum256(signature)
	return hex.EncodeToString(digest[:16]), nil
}

// isWithin reports whether other includes everything that s does. The accounts' streams come with the messages.
func (s Scope) isWithin(other Scope) bool {
	hasMessages := other.Messages && (other.Skipped == "" || other.Skipped == s.Skipped)
	return (hasMessages || !s.Messages) && (other.Files || !s.Files)
}
