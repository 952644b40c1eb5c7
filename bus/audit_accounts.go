package bus

import (
	"regexp"
	"slices"
	"strings"
)

// The actions of the audit entries about requests for a stream of an application account. Their kind is
// AuditAttempt, and no outcome follows: the nodes see the request, but not the response.
const (
	AuditStreamDelete         = "stream.delete"
	AuditStreamPurge          = "stream.purge"
	AuditStreamUpdate         = "stream.update"
	AuditStreamConsumerDelete = "stream.consumer.delete" // of a durable consumer
)

var accountInDetailPattern = regexp.MustCompile(`\baccount ([a-z][a-z0-9_-]*)`)

// IsAboutAccount reports whether the audit entry concerns the given application account: one of its streams, shares,
// grants or login tokens, or a login to it. Most entries mention their accounts only in the free text of Detail.
func (e AuditEntry) IsAboutAccount(account AppAccount) bool {
	if e.Account != "" {
		return e.Account == account
	}

	if e.Action == AuditShareAdd || e.Action == AuditShareRemove {
		share, err := ParseShare(e.Detail)
		return err == nil && share.Involves(account)
	}

	// An expiry can list several accounts. In "account shop stats; ended tokens ID", they are shop and stats. The list
	// ends at the first comma or semicolon.
	if e.Action == "account.expire" {
		names, _, _ := strings.Cut(strings.TrimPrefix(e.Detail, "account "), ",")
		names, _, _ = strings.Cut(names, ";")
		if slices.Contains(strings.Fields(names), string(account)) {
			return true
		}
	}

	// Otherwise, look for "account NAME" anywhere in the text.
	return slices.ContainsFunc(accountInDetailPattern.FindAllStringSubmatch(e.Detail, -1), func(match []string) bool {
		return match[1] == string(account)
	})
}
