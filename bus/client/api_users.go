package client

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// Me returns the caller's own user, rooms and invitations.
func (c *Client) Me(ctx context.Context) (bus.UserDetail, error) {
	out, err := getJSON[struct{ User *bus.UserDetail }](ctx, c, pathOf("/v1/me"))
	if err != nil {
		return bus.UserDetail{}, err
	}

	// Callers would take a missing user, or another user's rooms, for a loss of access.
	if out.User == nil || (out.User.SignPub != bus.UserKey{} && out.User.SignPub != c.Key()) {
		return bus.UserDetail{}, bus.E(bus.Internal, "unexpected response to GET /v1/me: it doesn't describe the caller").
			WithHint("check any proxy or load balancer in front of the API; unibusctl env shows the address in use")
	}
	return *out.User, nil
}

// AccessRevision returns a number that changes whenever a user, grant, login token, workload login, room or membership
// is written. Read it before such a list, and reload the list when it differs. An expiry or the use of a token doesn't
// change it. It is 0 if the node is too old to report it.
func (c *Client) AccessRevision(ctx context.Context) (uint64, error) {
	out, err := getJSON[struct {
		Revision uint64 `json:"access_revision"`
	}](ctx, c, pathOf("/v1/me"))
	return out.Revision, err
}

// Revisions returns marks that tell when to read a list again. Unlike AccessRevision, they also cover expiries, invites,
// connections and the audit log. A node of an earlier release responds with a bus.NotFound error.
func (c *Client) Revisions(ctx context.Context) (bus.Revisions, error) {
	out, err := getJSON[struct{ Revisions bus.Revisions }](ctx, c, pathOf("/v1/revisions"))
	return out.Revisions, err
}

// Budget returns the caller's quotas, and how much of each is used.
func (c *Client) Budget(ctx context.Context) (bus.Budget, error) {
	out, err := getJSON[struct{ Budget bus.Budget }](ctx, c, pathOf("/v1/me/budget"))
	return out.Budget, err
}

// SetEncryptionKey publishes your public key for encrypted rooms. The request is idempotent, and is retried if its
// response is lost.
func (c *Client) SetEncryptionKey(ctx context.Context, k bus.EncryptionKey) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPut, pathOf("/v1/me/encryption-key"), k)
}

// AllUsers returns all users that match q, from all pages. Only admins may call it.
func (c *Client) AllUsers(ctx context.Context, q bus.UserQuery) ([]bus.UserInfo, error) {
	q.Limit = cmp.Or(q.Limit, maxPageSize)
	return readAllPages(&q.After, func() ([]bus.UserInfo, string, error) { return c.Users(ctx, q) })
}

// User returns the user with the given username or key. The user's rooms are included only for admins and for that
// user. Other callers get a bus.NotFound error if the user is not active.
func (c *Client) User(ctx context.Context, user string) (bus.UserDetail, error) {
	out, err := getJSON[struct{ User bus.UserDetail }](ctx, c, userPath(user))
	return out.User, err
}

// AddUser registers a key as a new user. Only admins may call it. The request is not retried if its response is lost,
// because a bus.Conflict error from the retry would not show who registered the key.
func (c *Client) AddUser(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role) (bus.Change, error) {
	in := apibody.AddUser{SignPub: apibody.PublicKey(key.Hex()), Handle: handle, Role: role}
	return postOnce[bus.Change](ctx, c, pathOf("/v1/users"), in)
}

// PatchUser applies p to a user. If p.Revision is set, the request is retried after a lost response, and a bus.Conflict
// error can then mean that the first attempt succeeded. Without a revision it is not retried, because a retry could
// undo a change that somebody else made in between.
func (c *Client) PatchUser(ctx context.Context, user string, p bus.UserPatch) (bus.Change, error) {
	in := apibody.PatchUser{
		Handle: p.Handle, Role: p.Role, ExpiresAt: apibody.PatchTime{Set: p.Expires, Value: p.ExpiresAt},
		Budget: p.Budget, Machine: p.Machine, NoAccount: p.NoAccount, NoDefaultAccount: p.NoDefaultAccount, DisableKey: p.DisableKey,
		Home: p.Home, NoHome: p.NoHome,
	}
	return patchRecord(ctx, c, userPath(user), in, p.Revision)
}

// CanDisableKeys reports whether the cluster accepts UserPatch.DisableKey, which requires a finished upgrade to storage
// format version 12. Only admins and auditors may call it.
func (c *Client) CanDisableKeys(ctx context.Context) (bool, error) {
	const firstLevel = 12
	cluster, err := c.Cluster(ctx)
	return cluster.Level >= firstLevel, err
}

// RevokeUser revokes a user's access permanently. It also revokes any keys that have since replaced the user's key; see
// admin.Admin. If onlyThisKey is true, user must be a key, and only that key is revoked. The request is retried if its
// response is lost, and the result may then say that the user was already revoked.
func (c *Client) RevokeUser(ctx context.Context, user string, onlyThisKey bool) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost,
		userPath(user).join("/revoke").withQuery("only_this_key", onlyThisKey), nil)
}

// SuspendUser stops a user's access until ResumeUser. The request is retried if its response is lost.
func (c *Client) SuspendUser(ctx context.Context, user string) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, userPath(user).join("/suspend"), nil)
}

// ResumeUser ends a suspension. The request is retried if its response is lost.
func (c *Client) ResumeUser(ctx context.Context, user string) (bus.Change, error) {
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, userPath(user).join("/resume"), nil)
}

// RotateUser moves a user's username, role and rooms to a new key, and revokes the old key. The request is retried if
// its response is lost, and a retry resumes an interrupted rotation.
func (c *Client) RotateUser(ctx context.Context, user string, to bus.UserKey) (bus.Change, error) {
	in := apibody.RotateUser{SignPub: apibody.PublicKey(to.Hex())}
	return sendIdempotent[bus.Change](ctx, c, http.MethodPost, userPath(user).join("/rotate"), in)
}

// ReplaceKey moves a user to a new key, like RotateUser, and also carries over their access to encrypted rooms.
// admissions is the result of Keys.Successor. If they are rejected, for example because there are too many for one request,
// the key is still replaced, since it may have leaked. An owner of each room must then admit the new key.
func (c *Client) ReplaceKey(
	ctx context.Context, user string, to bus.UserKey, admissions map[bus.RoomID][]byte,
) (bus.Change, error) {
	if len(admissions) == 0 {
		return c.RotateUser(ctx, user, to)
	}

	in := apibody.RotateUser{SignPub: apibody.PublicKey(to.Hex())}
	for _, id := range slices.Sorted(maps.Keys(admissions)) {
		in.Admissions = append(in.Admissions, apibody.RoomAdmission{Room: id, Admission: admissions[id]})
	}
	change, err := sendIdempotent[bus.Change](ctx, c, http.MethodPost, userPath(user).join("/rotate"), in)
	if bus.CodeOf(err) == bus.Invalid {
		return c.RotateUser(ctx, user, to)
	}
	return change, err
}

// Access returns a user's NATS permissions and the reasons for them.
func (c *Client) Access(ctx context.Context, user string) (bus.AccessInfo, error) {
	out, err := getJSON[struct{ Access bus.AccessInfo }](ctx, c, userPath(user).join("/access"))
	return out.Access, err
}

// UserAccess returns a user's current access. Pass it to impact.ConsequencesOf to preview the effects of a change. For
// admins and auditors, the result also lists the credentials that the user has created or seen.
func (c *Client) UserAccess(ctx context.Context, user string) (bus.UserAccess, error) {
	out, err := getJSON[struct{ Access bus.UserAccess }](ctx, c, userPath(user).join("/credentials"))
	return out.Access, err
}

// FormerNames returns the previous usernames of renamed users. These names remain reserved. Only admins may call it.
func (c *Client) FormerNames(ctx context.Context) ([]bus.FormerName, error) {
	out, err := getJSON[struct{ Names []bus.FormerName }](ctx, c, pathOf("/v1/names"))
	return out.Names, err
}
