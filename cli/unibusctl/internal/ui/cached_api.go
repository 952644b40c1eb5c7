package ui

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// cachedAPI is the API client, with the methods that return lists replaced by ones that use reuseList. Callers may sort or
// filter a returned list, but must not modify what its items refer to. Measurements, such as traffic and the usage of
// streams, change all the time and aren't cached.
type cachedAPI struct{ *client.Client }

// reuseSlice is like reuseList, but returns a copy.
func reuseSlice[T any](ctx context.Context, key listKey, on triggers, load func() ([]T, error)) ([]T, error) {
	list, err := reuseList(ctx, key, on, load)
	return slices.Clone(list), err
}

func (a cachedAPI) AllUsers(ctx context.Context, q bus.UserQuery) ([]bus.UserInfo, error) {
	return reuseSlice(ctx, listKey{"users", q}, onAccess, func() ([]bus.UserInfo, error) { return a.Client.AllUsers(ctx, q) })
}

func (a cachedAPI) UsersByKey(ctx context.Context, keys []bus.UserKey) ([]bus.UserInfo, error) {
	return reuseSlice(ctx, listKey{"users by key", fmt.Sprintf("%x", keys)}, onAccess,
		func() ([]bus.UserInfo, error) { return a.Client.UsersByKey(ctx, keys) })
}

func (a cachedAPI) User(ctx context.Context, user string) (bus.UserDetail, error) {
	return reuseList(ctx, listKey{"user", user}, onAccess, func() (bus.UserDetail, error) { return a.Client.User(ctx, user) })
}

// UserAccess also depends on the audit log, because it includes the invites that the user has created.
func (a cachedAPI) UserAccess(ctx context.Context, user string) (bus.UserAccess, error) {
	return reuseList(ctx, listKey{"user access", user}, onAccess|onAudit,
		func() (bus.UserAccess, error) { return a.Client.UserAccess(ctx, user) })
}

func (a cachedAPI) DepartedUsers(ctx context.Context, user string) ([]bus.DepartedUser, error) {
	return reuseSlice(ctx, listKey{"departed users", user}, onAccess|onAudit,
		func() ([]bus.DepartedUser, error) { return a.Client.DepartedUsers(ctx, user) })
}

func (a cachedAPI) Grants(ctx context.Context, q bus.GrantQuery) ([]bus.GrantInfo, error) {
	return reuseSlice(ctx, listKey{"grants", q}, onAccess, func() ([]bus.GrantInfo, error) { return a.Client.Grants(ctx, q) })
}

// FindLoginTokens also depends on the connections, which decide when each token was last used.
func (a cachedAPI) FindLoginTokens(ctx context.Context, q bus.LoginTokenQuery) ([]bus.LoginTokenInfo, error) {
	return reuseSlice(ctx, listKey{"tokens", q}, onAccess|onConnections,
		func() ([]bus.LoginTokenInfo, error) { return a.Client.FindLoginTokens(ctx, q) })
}

func (a cachedAPI) FindWorkloadLogins(ctx context.Context, q bus.WorkloadQuery) ([]bus.WorkloadInfo, error) {
	return reuseSlice(ctx, listKey{"workload logins", q}, onAccess,
		func() ([]bus.WorkloadInfo, error) { return a.Client.FindWorkloadLogins(ctx, q) })
}

// Invites also depends on the audit log, because single-use invites aren't among the access records.
func (a cachedAPI) Invites(ctx context.Context) ([]bus.InviteInfo, error) {
	return reuseSlice(ctx, listKey{name: "invites"}, onAccess|onAudit, func() ([]bus.InviteInfo, error) { return a.Client.Invites(ctx) })
}

func (a cachedAPI) AccountInvites(ctx context.Context, account bus.AppAccount) ([]bus.InviteInfo, error) {
	return reuseSlice(ctx, listKey{"invites", account}, onAccess|onAudit,
		func() ([]bus.InviteInfo, error) { return a.Client.AccountInvites(ctx, account) })
}

func (a cachedAPI) AllRooms(ctx context.Context, q bus.RoomQuery) ([]bus.RoomInfo, error) {
	return reuseSlice(ctx, listKey{"rooms", q}, onAccess, func() ([]bus.RoomInfo, error) { return a.Client.AllRooms(ctx, q) })
}

func (a cachedAPI) Room(ctx context.Context, id bus.RoomID) (bus.RoomDetail, error) {
	room, err := reuseList(ctx, listKey{"room", id}, onAccess, func() (bus.RoomDetail, error) { return a.Client.Room(ctx, id) })
	room.Members = slices.Clone(room.Members)
	return room, err
}

func (a cachedAPI) Members(ctx context.Context, id bus.RoomID, withFormer bool) ([]bus.MemberInfo, error) {
	return reuseSlice(ctx, listKey{"members", [2]any{id, withFormer}}, onAccess,
		func() ([]bus.MemberInfo, error) { return a.Client.Members(ctx, id, withFormer) })
}

func (a cachedAPI) AccessRequests(ctx context.Context, id bus.RoomID) ([]bus.AccessRequestInfo, error) {
	return reuseSlice(ctx, listKey{"access requests", id}, onAccess,
		func() ([]bus.AccessRequestInfo, error) { return a.Client.AccessRequests(ctx, id) })
}

func (a cachedAPI) Hooks(ctx context.Context, q bus.HookQuery) ([]bus.HookInfo, error) {
	return reuseSlice(ctx, listKey{"hooks", q}, onAccess, func() ([]bus.HookInfo, error) { return a.Client.Hooks(ctx, q) })
}

func (a cachedAPI) Blobs(ctx context.Context, id bus.RoomID) (bus.BlobList, error) {
	files, err := reuseList(ctx, listKey{"files", id}, onAccess|onAudit, func() (bus.BlobList, error) { return a.Client.Blobs(ctx, id) })
	files.Blobs = slices.Clone(files.Blobs)
	return files, err
}

// errNodesMissing keeps a list that lacks some nodes' part out of the cache.
var errNodesMissing = errors.New("some nodes didn't respond")

// WhoIsConnected is like Connections, but the counts of messages and subscriptions may be old. It also depends on the
// audit log, because a node that crashes doesn't report the end of its connections.
func (a cachedAPI) WhoIsConnected(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error) {
	list, err := reuseList(ctx, listKey{"connections", q}, onAccess|onAudit|onConnections, func() (bus.ConnectionList, error) {
		list, err := a.Connections(ctx, q)
		if err == nil && len(list.Missing) > 0 {
			return list, errNodesMissing
		}
		return list, err
	})
	if errors.Is(err, errNodesMissing) {
		return list, nil
	}
	return list, err
}
