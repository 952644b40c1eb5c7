package bus

import (
	"regexp"
	"slices"
	"strings"
)

// The actions of the audit entries about requests to delete or purge a stream of an application account. Their kind is
// AuditAttempt, and no outcome follows: the nodes see the request, but not the response.
const (
	AuditStreamDelete = "stream.delete"
	AuditStreamPurge  = "stream.purge"
)

var accountInDetailPattern = regexp.MustCompile(`\baccount ([a-z][a-z0-9_-]*)`)

// IsAboutAccount reports whether e concerns an application account: one of its streams, grants or login tokens, or a login to it.
// Most entries name their accounts only in Detail.
func (e AuditEntry) IsAboutAccount(account AppAccount) bool {
	if e.Account != "" {
		return e.Account == account
	}
	if e.Action == AuditShareAdd || e.Action == AuditShareRemove {
		s, err := ParseShare(e.Detail)
		return err == nil && s.Involves(account)
	}
	if e.Action == "account.expire" { // "account shop stats; ended tokens ID"
		names, _, _ := strings.Cut(strings.TrimPrefix(e.Detail, "account "), ",")
		names, _, _ = strings.Cut(names, ";")
		if slices.Contains(strings.Fields(names), string(account)) {
			return true
		}
	}
	return slices.ContainsFunc(accountInDetailPattern.FindAllStringSubmatch(e.Detail, -1), func(match []string) bool {
		return match[1] == string(account)
	})
}
