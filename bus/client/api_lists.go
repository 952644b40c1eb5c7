package client

import (
	"context"
	"encoding/binary"
	"math"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/typo"
)

// This file reads the lists whose filters a node of the previous release lacks. During an upgrade, such a node may
// answer for any page. The page is then read without those filters, so every result is filtered here too.

// FindLoginTokens returns the login tokens that match q, including those that are no longer valid.
func (c *Client) FindLoginTokens(ctx context.Context, q bus.LoginTokenQuery) ([]bus.LoginTokenInfo, error) {
	after := ""
	return readAllPages(&after, func() ([]bus.LoginTokenInfo, string, error) {
		out, err := getFiltered[struct {
			Tokens []bus.LoginTokenInfo
			Next   string
		}](ctx, c, "/v1/tokens", []any{"user", q.User, "after", after}, "app_account", q.Account, "id", q.ID)
		return slices.DeleteFunc(out.Tokens, func(t bus.LoginTokenInfo) bool {
			return (q.Account != "" && t.Account != q.Account) || !strings.HasPrefix(t.ID, q.ID)
		}), out.Next, err
	})
}

// FindWorkloadLogins returns the workload logins that match q, including inactive ones.
func (c *Client) FindWorkloadLogins(ctx context.Context, q bus.WorkloadQuery) ([]bus.WorkloadInfo, error) {
	after := ""
	return readAllPages(&after, func() ([]bus.WorkloadInfo, string, error) {
		out, err := getFiltered[struct {
			Logins []bus.WorkloadInfo `json:"workload_logins"`
			Next   string
		}](ctx, c, "/v1/workloads", []any{"user", q.User, "after", after}, "app_account", q.Account)
		return slices.DeleteFunc(out.Logins, func(w bus.WorkloadInfo) bool { return q.Account != "" && w.Account != q.Account }), out.Next, err
	})
}

// usersPage is the response to GET /v1/users.
type usersPage struct {
	Users []bus.UserInfo
	Next  string
}

// Users returns one page of users, sorted by key. To get the following page, call it again with q.After set to next. On
// the last page, next is empty. With q.Prefix, q.Invite or q.SimilarTo, an earlier page may be short or empty.
// Only admins may call it.
func (c *Client) Users(ctx context.Context, q bus.UserQuery) (users []bus.UserInfo, next string, err error) {
	out, err := getFiltered[usersPage](ctx, c, "/v1/users",
		[]any{"status", q.Status, "role", q.Role, "after", q.After, "limit", q.Limit},
		"prefix", q.Prefix, "invite", q.Invite, "similar_to", q.SimilarTo)
	return slices.DeleteFunc(out.Users, func(u bus.UserInfo) bool {
		return !strings.HasPrefix(string(u.Handle), q.Prefix) || (q.Invite != "" && u.Invite != q.Invite) ||
			(q.SimilarTo != "" && !typo.IsOneApart(string(u.Handle), q.SimilarTo))
	}), out.Next, err
}

// minRequestsToCompare is the number of requests from which UsersByKey checks whether listing all users takes fewer.
const minRequestsToCompare = 4

// estimatePages returns about how many pages all users fill. Keys are random and pages are sorted by key, so if the first
// page ends a tenth of the way through all possible keys, there are about ten.
func estimatePages(firstPage []bus.UserInfo) int {
	if len(firstPage) == 0 {
		return math.MaxInt
	}
	lastKey := firstPage[len(firstPage)-1].SignPub
	return math.MaxUint16 / (int(binary.BigEndian.Uint16(lastKey[:])) + 1)
}

// UsersByKey returns the users who have the given keys, sorted by key. It includes any other keys with the same
// usernames, which key rotations leave behind, and ignores unknown keys. Only admins and auditors may call it.
func (c *Client) UsersByKey(ctx context.Context, keys []bus.UserKey) ([]bus.UserInfo, error) {
	if requests := len(keys) / protocol.MaxKeysPerQuery; requests >= minRequestsToCompare {
		firstPage, next, err := c.Users(ctx, bus.UserQuery{Limit: maxPageSize})
		if err != nil {
			return nil, err
		}
		if next == "" {
			return pickUsers(firstPage, keys), nil
		}
		if estimatePages(firstPage) < requests {
			rest, err := c.AllUsers(ctx, bus.UserQuery{After: next})
			return pickUsers(append(firstPage, rest...), keys), err
		}
	}

	users := []bus.UserInfo{}
	for batch := range slices.Chunk(keys, protocol.MaxKeysPerQuery) {
		found, err := c.requestUsersByKey(ctx, batch)
		if isUnknownParameter(err) {
			all, err := c.AllUsers(ctx, bus.UserQuery{})
			return pickUsers(all, keys), err
		}
		if err != nil {
			return nil, err
		}
		users = append(users, found...)
	}

	slices.SortFunc(users, func(a, b bus.UserInfo) int { return slices.Compare(a.SignPub[:], b.SignPub[:]) })
	return slices.CompactFunc(users, func(a, b bus.UserInfo) bool { return a.SignPub == b.SignPub }), nil
}

// requestUsersByKey returns the users for as many keys as fit in one query.
func (c *Client) requestUsersByKey(ctx context.Context, keys []bus.UserKey) ([]bus.UserInfo, error) {
	var nkeys []string
	for _, k := range keys {
		nkeys = append(nkeys, k.NKey())
	}

	after := ""
	return readAllPages(&after, func() ([]bus.UserInfo, string, error) {
		out, err := getJSON[usersPage](ctx, c, pathOf("/v1/users").withQuery("keys", strings.Join(nkeys, ","), "after", after, "limit", maxPageSize))
		return out.Users, out.Next, err
	})
}

// pickUsers reduces a list of all users to those that UsersByKey returns for keys.
func pickUsers(users []bus.UserInfo, keys []bus.UserKey) []bus.UserInfo {
	handles := map[bus.UserKey]bus.Handle{}
	for _, u := range users {
		handles[u.SignPub] = u.Handle
	}
	isWanted := map[bus.Handle]bool{}
	for _, k := range keys {
		isWanted[handles[k]] = true
	}
	return slices.DeleteFunc(users, func(u bus.UserInfo) bool { return !isWanted[u.Handle] })
}

// getFiltered sends a GET request with the parameters in query and newFilters, which both alternate names and values.
// If the node doesn't know newFilters, it asks again without them.
func getFiltered[T any](ctx context.Context, c *Client, path string, query []any, newFilters ...any) (T, error) {
	out, err := getJSON[T](ctx, c, pathOf(path).withQuery(slices.Concat(query, newFilters)...))
	if isUnknownParameter(err) {
		return getJSON[T](ctx, c, pathOf(path).withQuery(query...))
	}
	return out, err
}

// isUnknownParameter reports whether a node has rejected a request for a query parameter that it doesn't know. The
// previous release identifies that error only by its message.
func isUnknownParameter(err error) bool {
	return bus.CodeOf(err) == bus.Invalid && strings.Contains(err.Error(), "the query has an unknown parameter")
}
