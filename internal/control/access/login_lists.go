package access

import (
	"iter"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file builds the lists of grants, login tokens and workload logins. A page costs only as much as its rows.

// Page selects part of a list that is sorted by user key. The zero Page is the whole list.
type Page struct {
	After bus.UserKey // start after this user; the zero key sorts before every user
	Size  int         // stop at this many rows, or a few more so that no user's rows are split; 0 means no limit
}

// ListGrants returns a page of the grants that q selects, sorted by the user's key and the account. Revoked users and
// ended grants are included only if q.All is set. next is the nkey after which the following page starts, or "" if
// there is none.
func ListGrants(s State, q bus.GrantQuery, page Page) (grants []bus.GrantInfo, next string, err error) {
	users, err := s.selectUsers(q.User, q.Account, page, isCurrentKey)
	if err != nil {
		return nil, "", err
	}

	scope := CurrentGrants
	if q.All {
		scope = CurrentAndEndedGrants
	}
	grants, next = fillPage(users, page, func(u *record.User) []bus.GrantInfo {
		if u.Status == bus.Revoked && !q.All {
			return nil
		}
		return slices.DeleteFunc(GrantInfos(*u, s.Now, scope), func(g bus.GrantInfo) bool { return !matches(q.Account, g.Account) })
	})
	return grants, next, nil
}

// ListLoginTokens returns a page of the login tokens that q selects, including those that no longer work. They are
// sorted by the user's key, and then by age. next is as in ListGrants.
func ListLoginTokens(s State, q bus.LoginTokenQuery, page Page) (tokens []bus.LoginTokenInfo, next string, err error) {
	users, err := s.selectUsers(q.User, q.Account, page, isCurrentKey)
	if err != nil {
		return nil, "", err
	}
	if q.ID != "" && q.User == "" {
		users = s.tokenHolders(q.ID, page)
	}

	tokens, next = fillPage(users, page, func(u *record.User) (rows []bus.LoginTokenInfo) {
		for _, t := range u.LoginTokens() {
			if matches(q.Account, t.Account) && strings.HasPrefix(t.ID, q.ID) {
				rows = append(rows, TokenInfo(*u, t, s.Now))
			}
		}
		return rows
	})
	return tokens, next, nil
}

// ListWorkloadLogins returns a page of the workload logins that q selects, including those that have ended. They are
// sorted by the user's key, and then by name. next is as in ListGrants.
func ListWorkloadLogins(s State, q bus.WorkloadQuery, page Page) (logins []bus.WorkloadInfo, next string, err error) {
	users, err := s.selectUsers(q.User, q.Account, page, func(u *record.User) bool { return u.Workloads != nil })
	if err != nil {
		return nil, "", err
	}

	logins, next = fillPage(users, page, func(u *record.User) []bus.WorkloadInfo {
		if !s.hasHandle(*u) { // the logins of a replaced key are only copies
			return nil
		}
		return slices.DeleteFunc(workloadInfos(*u, s.Now), func(w bus.WorkloadInfo) bool { return !matches(q.Account, w.Account) })
	})
	return logins, next, nil
}

// matches reports whether account passes a filter. An empty filter passes everything.
func matches(filter, account bus.AppAccount) bool { return filter == "" || filter == account }

// selectUsers returns the users who may have rows on a page, in order. That is the one called name, or if name is empty,
// those in the account's index for whom include returns true. The caller must not modify the records.
func (s State) selectUsers(name string, account bus.AppAccount, page Page, include func(*record.User) bool) (iter.Seq[*record.User], error) {
	after := page.After.Hex()
	if name == "" {
		return func(yield func(*record.User) bool) {
			for e := range s.entriesWithLogins(account, after) {
				if include(e.user) && !yield(e.user) {
					return
				}
			}
		}, nil
	}

	u, _, err := s.Find(name)
	if err != nil {
		return nil, err
	}
	return func(yield func(*record.User) bool) {
		if u.Key.Hex() > after {
			yield(&u)
		}
	}, nil
}

// tokenHolders yields the users who may have rows on a page, and have a login token whose ID begins with prefix, in order.
func (s State) tokenHolders(prefix string, page Page) iter.Seq[*record.User] {
	return func(yield func(*record.User) bool) {
		for u := range inKeyOrder(slices.Collect(withPrefix(s.table.tokens, prefix)), page.After.Hex()) {
			if isCurrentKey(&u.User) && !yield(&u.User) {
				return
			}
		}
	}
}

// fillPage collects the users' rows until the page is full. next is the nkey of the page's last user if more rows follow.
func fillPage[T any](users iter.Seq[*record.User], page Page, rowsOf func(*record.User) []T) (rows []T, next string) {
	rows = []T{}
	var last bus.UserKey
	for u := range users {
		more := rowsOf(u)
		if len(more) == 0 {
			continue
		}
		if page.Size > 0 && len(rows) >= page.Size {
			return rows, last.NKey()
		}
		rows = append(rows, more...)
		last = u.Key
	}
	return rows, ""
}
