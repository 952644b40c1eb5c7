package client

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"time"

	"unibus.internal/bus"
)

// address is the path of a request with its query, or the reason why it has none.
type address struct {
	path string
	err  error
}

func at(path string) address { return address{path: path} }

func (a address) below(path string) address { return address{a.path + path, a.err} }

// named adds the name of a hook or a forward.
func (a address) named(name bus.HookName) address {
	name, err := bus.ParseHookName(string(name))
	return address{a.path + string(name), cmp.Or(a.err, err)}
}

// with adds those pairs of names and values to the query whose value is not zero.
func (a address) with(pairs ...any) address {
	query := url.Values{}
	for name, value := range given(pairs...) {
		if t, ok := value.(time.Time); ok {
			value = t.UTC().Format(time.RFC3339Nano)
		}
		query.Set(name, fmt.Sprint(value))
	}
	if len(query) > 0 {
		a.path += "?" + query.Encode()
	}
	return a
}

// given returns those pairs of names and values whose value is not zero. Durations are
// in whole seconds.
func given(pairs ...any) map[string]any {
	out := map[string]any{}
	for i := 0; i < len(pairs); i += 2 {
		value := pairs[i+1]
		v := reflect.ValueOf(value)
		if t, ok := value.(time.Time); v.IsZero() || v.Kind() == reflect.Slice && v.Len() == 0 || ok && t.IsZero() {
			continue
		}
		if d, ok := value.(time.Duration); ok {
			value = int64(d / time.Second)
		}
		out[pairs[i].(string)] = value
	}
	return out
}

// userAt returns the address of a user, who is named by handle, hex key or nkey.
func userAt(user string) address {
	_, noHandle := bus.ParseHandle(user)
	_, noKey := bus.ParseUserKey(user)
	if noHandle != nil && noKey != nil {
		return address{err: bus.NoUserName(user)}
	}
	return at("/v1/users/" + user)
}

func roomAt(id bus.RoomID) address {
	id, err := bus.ParseRoomID(string(id))
	return address{"/v1/rooms/" + string(id), err}
}

func memberAt(id bus.RoomID, user string) address {
	room := roomAt(id)
	return address{room.path + "/members/" + user, cmp.Or(room.err, userAt(user).err)}
}

// get reads from the API.
func get[T any](ctx context.Context, c *Client, from address) (T, error) {
	return exchange[T](ctx, c, call{method: http.MethodGet, address: from, again: true}, nil)
}

// again makes a change that is retried if its answer is lost.
func again[T any](ctx context.Context, c *Client, method string, to address, in any) (T, error) {
	return exchange[T](ctx, c, call{method: method, address: to, again: true}, in)
}

// once makes something new. It must not be sent twice.
func once[T any](ctx context.Context, c *Client, to address, in any) (T, error) {
	return exchange[T](ctx, c, call{method: http.MethodPost, address: to}, in)
}

// patch changes a record. If revision is not 0, the change fails if the record has
// changed since that revision, so it can be retried.
func patch(ctx context.Context, c *Client, to address, in any, revision uint64) (bus.Change, error) {
	r := call{method: http.MethodPatch, address: to, again: revision != 0}
	if revision != 0 {
		r.header = http.Header{"If-Match": {`"` + strconv.FormatUint(revision, 10) + `"`}}
	}
	return exchange[bus.Change](ctx, c, r, in)
}

// Me returns the caller's own user, rooms and invitations.
func (c *Client) Me(ctx context.Context) (bus.UserDetail, error) {
	out, err := get[struct{ User bus.UserDetail }](ctx, c, at("/v1/me"))
	return out.User, err
}

// Budget returns how much the caller has used of each limit.
func (c *Client) Budget(ctx context.Context) (bus.Budget, error) {
	out, err := get[struct{ Budget bus.Budget }](ctx, c, at("/v1/me/budget"))
	return out.Budget, err
}

// SetEncryptionKey publishes an encryption key of the caller. It is retried, because
// the same key with the same number changes nothing.
func (c *Client) SetEncryptionKey(ctx context.Context, k bus.EncryptionKey) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodPut, at("/v1/me/encryption-key"), k)
}

// Users returns one page of users, sorted by key. next is the value of UserQuery.After
// for the next page, and empty on the last page. Only admins may call it.
func (c *Client) Users(ctx context.Context, q bus.UserQuery) (users []bus.UserInfo, next string, err error) {
	out, err := get[struct {
		Users []bus.UserInfo
		Next  string
	}](ctx, c, at("/v1/users").with("status", q.Status, "role", q.Role, "after", q.After, "limit", q.Limit))
	return out.Users, out.Next, err
}

// AllUsers returns all users that q selects, from all pages. Only admins may call it.
func (c *Client) AllUsers(ctx context.Context, q bus.UserQuery) ([]bus.UserInfo, error) {
	q.Limit = cmp.Or(q.Limit, maxPage)
	return all(&q.After, func() ([]bus.UserInfo, string, error) { return c.Users(ctx, q) })
}

// User returns one user. Only admins and the user themselves see the rooms. To
// everybody else, a user who is not active is NotFound.
func (c *Client) User(ctx context.Context, user string) (bus.UserDetail, error) {
	out, err := get[struct{ User bus.UserDetail }](ctx, c, userAt(user))
	return out.User, err
}

// AddUser registers a key as a new user. It is not retried: after a lost answer, a
// Conflict would not show who has registered the key. Only admins may call it.
func (c *Client) AddUser(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role) (bus.Change, error) {
	return once[bus.Change](ctx, c, at("/v1/users"), map[string]any{"sign_pub": key, "handle": handle, "role": role})
}

// PatchUser changes a user. If p has a revision, the change is retried, and a Conflict
// can mean that the first attempt has succeeded. Without a revision it is not retried,
// because it could undo a change that somebody else made in between.
func (c *Client) PatchUser(ctx context.Context, user string, p bus.UserPatch) (bus.Change, error) {
	in := given("handle", p.Handle, "role", p.Role, "budget", p.Budget, "no_account", p.NoAccount)
	if p.Expires {
		in["expires_at"] = p.ExpiresAt
	}
	return patch(ctx, c, userAt(user), in, p.Revision)
}

// RevokeUser ends a user's access for good. This includes the keys to which the user
// has moved their access since: see admin.Admin. If onlyThisKey is true, user must be
// a key, and only that key is revoked. It is retried, and then reports that the user
// was already revoked.
func (c *Client) RevokeUser(ctx context.Context, user string, onlyThisKey bool) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodPost, userAt(user).below("/revoke").with("only_this_key", onlyThisKey), nil)
}

// SuspendUser stops a user's access until ResumeUser. It is retried.
func (c *Client) SuspendUser(ctx context.Context, user string) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodPost, userAt(user).below("/suspend"), nil)
}

// ResumeUser ends a suspension. It is retried.
func (c *Client) ResumeUser(ctx context.Context, user string) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodPost, userAt(user).below("/resume"), nil)
}

// RotateUser moves a user's handle, role and rooms to a new key, and revokes the old
// key. It is retried, and continues where it was interrupted.
func (c *Client) RotateUser(ctx context.Context, user string, to bus.UserKey) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodPost, userAt(user).below("/rotate"), map[string]any{"sign_pub": to})
}

// ReplaceKey is RotateUser with the admissions to encrypted rooms that Keys.Successor has
// signed. If the service is too old for them, an owner has to admit the new key.
func (c *Client) ReplaceKey(ctx context.Context, user string, to bus.UserKey, admissions map[bus.RoomID][]byte) (bus.Change, error) {
	list := []map[string]any{}
	for _, id := range slices.Sorted(maps.Keys(admissions)) {
		list = append(list, map[string]any{"room": id, "admission": admissions[id]})
	}
	if len(list) > 0 {
		change, err := again[bus.Change](ctx, c, http.MethodPost, userAt(user).below("/rotate"), map[string]any{"sign_pub": to, "admissions": list})
		if bus.CodeOf(err) != bus.Invalid {
			return change, err
		}
	}
	return c.RotateUser(ctx, user, to)
}

// Access returns what a user may do on NATS, with the reasons.
func (c *Client) Access(ctx context.Context, user string) (bus.AccessInfo, error) {
	out, err := get[struct{ Access bus.AccessInfo }](ctx, c, userAt(user).below("/access"))
	return out.Access, err
}

// Cluster returns the state of the nodes, as seen by the node that answers. Only
// admins may call it.
func (c *Client) Cluster(ctx context.Context) (bus.Cluster, error) {
	return get[bus.Cluster](ctx, c, at("/v1/cluster"))
}

// Connections returns the open connections that q selects, from all pages. The servers
// in Missing did not answer, so their connections are unknown. Only admins may call
// it.
func (c *Client) Connections(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error) {
	var last bus.ConnectionList
	missing, servers, after := map[string]bool{}, 0, ""
	connections, err := all(&after, func() (_ []bus.ConnectionInfo, _ string, err error) {
		last, err = get[bus.ConnectionList](ctx, c, at("/v1/connections").with("user", q.User, "room", q.Room, "server", q.Server, "after", after, "limit", maxPage))
		for _, m := range last.Missing {
			missing[m] = true
		}
		var answered, of int
		if n, _ := fmt.Sscanf(last.Servers, "%d/%d", &answered, &of); n == 2 {
			servers = max(servers, of)
		}
		return last.Connections, last.Next, err
	})
	// The server answers each page separately. If a node did not answer for one of
	// them, its list is incomplete.
	last.Servers = fmt.Sprintf("%d/%d", max(servers-len(missing), 0), servers)
	last.Connections, last.Missing = connections, append([]string{}, slices.Sorted(maps.Keys(missing))...)
	return last, err
}

// Kick closes connections of a user: all of them, those to one server, or a single one
// if cid is not 0. The user keeps their access, and their clients connect again. It is
// retried.
func (c *Client) Kick(ctx context.Context, user, server string, cid uint64) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodDelete, userAt(user).below("/connections").with("server", server, "cid", cid), nil)
}

// FormerNames returns the handles that people had before, which nobody else can have.
// Only admins may ask. Nodes of earlier releases know none.
func (c *Client) FormerNames(ctx context.Context) ([]bus.FormerName, error) {
	out, err := get[struct{ Names []bus.FormerName }](ctx, c, at("/v1/names"))
	if bus.CodeOf(err) == bus.NotFound {
		return nil, nil
	}
	return out.Names, err
}

// CreateInvite creates an invite. Only this answer contains its token. It is not
// retried. After a lost answer nobody has the token, and the unused invite exists
// until it expires.
func (c *Client) CreateInvite(ctx context.Context, i bus.NewInvite) (bus.InviteCreated, error) {
	in := given("handle", i.Handle, "rooms", i.Rooms, "expires_in_seconds", i.TTL, "access_seconds", i.Access, "access_until", i.Until)
	in["role"] = i.Role
	out, err := once[struct{ Invite bus.InviteCreated }](ctx, c, at("/v1/invites"), in)
	return out.Invite, err
}

// Invites returns all invites that the services still remember, the newest first.
func (c *Client) Invites(ctx context.Context) ([]bus.InviteInfo, error) {
	out, err := get[struct{ Invites []bus.InviteInfo }](ctx, c, at("/v1/invites"))
	return out.Invites, err
}

// WithdrawInvite makes an open invite invalid. already reports that it was invalid
// before. It is retried.
func (c *Client) WithdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	out, err := again[struct {
		Invite  bus.InviteInfo
		Already bool
	}](ctx, c, http.MethodDelete, at("/v1/invites/"+url.PathEscape(id)), nil)
	return out.Invite, out.Already, err
}

// Enroll uses an invite to register the caller's key as a new user. handle may be
// empty if the invite names one. It is retried, because the same key may complete its
// registration.
func (c *Client) Enroll(ctx context.Context, token string, handle bus.Handle) (bus.Change, error) {
	in := given("handle", handle)
	in["token"] = token
	return again[bus.Change](ctx, c, http.MethodPost, at("/v1/enroll"), in)
}

// Hooks returns the hooks of a room. Without a room, it returns those of all rooms
// that the caller is in, or of all rooms if the caller is an admin. Only admins may
// use HookQuery.SeenBy.
func (c *Client) Hooks(ctx context.Context, q bus.HookQuery) ([]bus.HookInfo, error) {
	out, err := get[struct{ Hooks []bus.HookInfo }](ctx, c, at("/v1/hooks").with("room", q.Room, "seen_by", q.SeenBy))
	return out.Hooks, err
}

// CreateHook creates a hook, through which everybody who has its secret can send
// messages to a durable room. Only this answer contains the secret. It is not retried.
// After a lost answer nobody has the secret, and the hook exists until it is revoked.
func (c *Client) CreateHook(ctx context.Context, id bus.RoomID, h bus.NewHook) (bus.HookCreated, error) {
	in := given("topic", h.Topic, "template", h.Template, "expires_in_seconds", h.TTL, "signed", h.Signed, "reads", h.Reads)
	in["name"] = h.Name
	return once[bus.HookCreated](ctx, c, roomAt(id).below("/hooks"), in)
}

// RenewHook replaces the secret of a hook. The new secret is valid for ttl, in whole
// seconds. 0 means for ever, and nil means for as long as the previous one. It is not
// retried.
func (c *Client) RenewHook(ctx context.Context, id bus.RoomID, name bus.HookName, ttl *time.Duration) (bus.HookCreated, error) {
	in := map[string]any{}
	if ttl != nil {
		in["expires_in_seconds"] = int64(*ttl / time.Second)
	}
	return once[bus.HookCreated](ctx, c, roomAt(id).below("/hooks/").named(name).below("/renew"), in)
}

// RevokeHook ends a hook for good. It is retried, and then reports that the hook was
// already revoked.
func (c *Client) RevokeHook(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodDelete, roomAt(id).below("/hooks/").named(name), nil)
}

// CreateRoom creates a room. It is not retried: after a lost answer, a Conflict would
// not show who has created the room.
func (c *Client) CreateRoom(ctx context.Context, r bus.NewRoom) (bus.Change, error) {
	in := given("owner", r.Owner, "durable", r.Durable, "encrypted", r.Encrypted, "description", r.Description, "retention", r.Retention)
	in["room"] = r.Room
	if r.RestrictQueues {
		in["restrict_queues"] = true
	}
	return once[bus.Change](ctx, c, at("/v1/rooms"), in)
}

// Rooms returns one page of rooms. next is the value of RoomQuery.After for the next
// page, and empty on the last page.
func (c *Client) Rooms(ctx context.Context, q bus.RoomQuery) (rooms []bus.RoomInfo, next string, err error) {
	out, err := get[struct {
		Rooms []bus.RoomInfo
		Next  string
	}](ctx, c, at("/v1/rooms").with("all", q.All, "after", q.After, "limit", q.Limit))
	return out.Rooms, out.Next, err
}

// AllRooms returns all rooms that q selects, from all pages.
func (c *Client) AllRooms(ctx context.Context, q bus.RoomQuery) ([]bus.RoomInfo, error) {
	q.Limit = cmp.Or(q.Limit, maxPage)
	return all(&q.After, func() ([]bus.RoomInfo, string, error) { return c.Rooms(ctx, q) })
}

// Room returns a room with its members. It returns NotFound if the caller is neither
// in the room nor an admin.
func (c *Client) Room(ctx context.Context, id bus.RoomID) (bus.RoomDetail, error) {
	out, err := get[struct{ Room bus.RoomDetail }](ctx, c, roomAt(id))
	return out.Room, err
}

// PatchRoom changes the description of a room, or how much a durable room stores. If
// it is to store less, the oldest messages are deleted at once. If p has a revision,
// the change is retried, and a Conflict can mean that the first attempt has succeeded.
func (c *Client) PatchRoom(ctx context.Context, id bus.RoomID, p bus.RoomPatch) (bus.Change, error) {
	in := given("description", p.Description, "durable", p.Durable, "retention", p.Retention, "grant_to", p.GrantTo, "restrict_queues", p.RestrictQueues)
	return patch(ctx, c, roomAt(id), in, p.Revision)
}

// ArchiveRoom closes a room for good. If purge is true, its stored messages are
// deleted. Otherwise those who were members at the end can still read them. It is
// retried.
func (c *Client) ArchiveRoom(ctx context.Context, id bus.RoomID, purge bool) (bus.Change, error) {
	messages := ""
	if purge {
		messages = "purge"
	}
	return again[bus.Change](ctx, c, http.MethodDelete, roomAt(id).with("messages", messages), nil)
}

// MessageQuery selects stored messages of a durable room: those after a sequence
// number, those stored since a time, or the newest. They are returned in the order of
// their sequence numbers.
type MessageQuery struct {
	After  uint64
	Since  time.Time // if set, After is ignored
	Newest bool      // if set, After and Since are ignored
	Limit  int       // at most 1000; 0: 100
}

// Messages returns stored messages of a durable room. Only members may call it. To
// read on, repeat it with After set to the last sequence number, until it returns no
// message.
//
// If a sequence number is missing between two messages, that message never existed,
// was hidden, or is no longer stored. A message that was stored a moment ago may be
// missing at the end, and appear in a later call. With Newest, last is the sequence
// number of the newest message, even if that message is no longer stored.
func (c *Client) Messages(ctx context.Context, id bus.RoomID, q MessageQuery) (messages []bus.StoredMessage, last uint64, err error) {
	p, err := c.messages(ctx, id, q)
	return p.Messages, p.Last, err
}

// messagePage is one page of messages, as the API returns it.
type messagePage struct {
	Messages []bus.StoredMessage
	Hidden   []uint64   // sequences of hidden messages in this page, and after it if no messages follow
	Lost     []seqRange // gaps that neither retention nor a deletion explains; older nodes do not say
	Last     uint64
}

func (c *Client) messages(ctx context.Context, id bus.RoomID, q MessageQuery) (messagePage, error) {
	if q.Newest {
		q.Since, q.After = time.Time{}, 0
	} else if !q.Since.IsZero() {
		q.After = 0
	}
	return get[messagePage](ctx, c, roomAt(id).below("/messages").with("newest", q.Newest, "since", q.Since, "after", q.After, "limit", q.Limit))
}

// HideMessage removes a message from a durable room. Change.GoneBy is the time from
// which no server has it on disk, and Change.UnerasedOn has the nodes that may keep it.
// Its sender, the owners of the room and admins may call it. It is retried.
func (c *Client) HideMessage(ctx context.Context, id bus.RoomID, seq uint64) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodDelete, roomAt(id).below("/messages/"+strconv.FormatUint(seq, 10)), nil)
}

// Members returns the members of a room. If gone is true, the list includes former
// members.
func (c *Client) Members(ctx context.Context, id bus.RoomID, gone bool) ([]bus.MemberInfo, error) {
	out, err := get[struct{ Members []bus.MemberInfo }](ctx, c, roomAt(id).below("/members").with("all", gone))
	return out.Members, err
}

// SetMember adds a user to a room or changes their role. If the caller is not an
// admin, a user who is not in the room is only invited, and Change.Invited is true.
// The user becomes a member by accepting. It is retried.
func (c *Client) SetMember(ctx context.Context, id bus.RoomID, user string, role bus.RoomRole) (bus.Change, error) {
	return c.AdmitMember(ctx, id, user, bus.MemberGrant{Role: role})
}

// AdmitMember is SetMember with more options: a membership that ends at a set time,
// and the admission to an encrypted room, which Keys.Admission signs. It is retried.
func (c *Client) AdmitMember(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (bus.Change, error) {
	in := given("expires_at", g.ExpiresAt, "admission", g.Admission, "asked", g.Asked)
	in["role"] = g.Role
	return again[bus.Change](ctx, c, http.MethodPut, memberAt(id, user), in)
}

// AcceptRoom accepts an invitation of the caller to a room. Me returns the open
// invitations. For an encrypted room, use Keys.Accept. To decline, call RemoveMember
// with the caller's own key. It is retried.
func (c *Client) AcceptRoom(ctx context.Context, id bus.RoomID) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodPost, roomAt(id).below("/accept"), nil)
}

// SetConsent sets which invitations the caller accepts in advance: those from these
// users, and those to these rooms. It replaces the earlier settings. Users are named
// by handle or key. It is retried.
func (c *Client) SetConsent(ctx context.Context, users []string, rooms []bus.RoomID) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodPut, at("/v1/me/consent"), map[string]any{"users": append([]string{}, users...), "rooms": append([]bus.RoomID{}, rooms...)})
}

// RemoveMember removes a user from a room. Everybody may remove themselves. It is
// retried.
func (c *Client) RemoveMember(ctx context.Context, id bus.RoomID, user string) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodDelete, memberAt(id, user), nil)
}

// RoomKeys returns one page of the key epochs of an encrypted room, beginning after
// the given epoch. The answer is not verified. Keys verifies it.
func (c *Client) RoomKeys(ctx context.Context, id bus.RoomID, after uint64) (bus.RoomKeys, error) {
	return c.FormerRoomKeys(ctx, id, bus.UserKey{}, after)
}

// FormerRoomKeys is RoomKeys with the envelopes for a key that the caller has replaced.
func (c *Client) FormerRoomKeys(ctx context.Context, id bus.RoomID, former bus.UserKey, after uint64) (bus.RoomKeys, error) {
	query := url.Values{"after": {strconv.FormatUint(after, 10)}, "limit": {"32"}}
	if former != (bus.UserKey{}) {
		query.Set("former", former.NKey())
	}
	out, err := get[struct{ Keys bus.RoomKeys }](ctx, c, roomAt(id).below("/keys?"+query.Encode()))
	return out.Keys, err
}

// MemberKeys returns the active members of a room with their encryption keys. The
// answer is not verified.
func (c *Client) MemberKeys(ctx context.Context, id bus.RoomID) ([]bus.MemberKey, error) {
	out, err := get[struct{ Members []bus.MemberKey }](ctx, c, roomAt(id).below("/encryption-keys"))
	return out.Members, err
}

// NewEpoch starts the next key epoch of an encrypted room. Keys.Rekey creates its
// arguments: the signed member list, and the new key, encrypted for each member. It is
// retried, because the same list stands for the same epoch.
func (c *Client) NewEpoch(ctx context.Context, id bus.RoomID, roster []byte, envelopes [][]byte) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodPost, roomAt(id).below("/epochs"), map[string]any{"roster": roster, "envelopes": envelopes})
}

// GrantKeys gives a member the keys of epochs from before they joined. Keys.Grant
// creates its arguments. It is retried.
func (c *Client) GrantKeys(ctx context.Context, id bus.RoomID, user bus.UserKey, granted []bus.GrantedKey) (bus.Change, error) {
	return again[bus.Change](ctx, c, http.MethodPut, roomAt(id).below("/keys/"+user.NKey()), map[string]any{"envelopes": granted})
}

// Audit returns one page of the audit log, the oldest records first. next is the value
// of AuditQuery.After for the next page, and empty on the last page. Only admins may
// call it.
func (c *Client) Audit(ctx context.Context, q bus.AuditQuery) (records []bus.AuditRecord, next string, err error) {
	out, err := get[struct {
		Records []bus.AuditRecord
		Next    string
	}](ctx, c, at("/v1/audit").with("user", q.User, "room", q.Room, "action", q.Action, "actor", q.Actor,
		"kind", q.Kind, "result", q.Result, "since", q.Since, "until", q.Until, "after", q.After, "limit", q.Limit, "access", q.Access, "newest", q.Newest))
	return out.Records, out.Next, err
}

// RoomAudit is Audit for the owners of a room: it returns the changes that were made there. Of q
// it uses the times, and what selects a page.
func RoomAudit(ctx context.Context, c *Client, id bus.RoomID, q bus.AuditQuery) (records []bus.AuditRecord, next string, err error) {
	out, err := get[struct {
		Records []bus.AuditRecord
		Next    string
	}](ctx, c, roomAt(id).below("/audit").with("since", q.Since, "until", q.Until, "after", q.After, "limit", q.Limit, "newest", q.Newest))
	return out.Records, out.Next, err
}

// VerifyAudit makes one node check the whole audit log, and returns its report. The
// report is as trustworthy as that node. unibusctl --direct audit verify does not
// depend on one. If signers are given, each checkpoint that is signed with another key
// is a finding.
func (c *Client) VerifyAudit(ctx context.Context, signers ...string) (bus.AuditReport, error) {
	out, err := exchange[struct{ Report bus.AuditReport }](ctx, c, call{method: http.MethodGet, address: at("/v1/audit/verify"), again: true, within: bus.VerifyWithin}, nil)
	for _, s := range out.Report.Signers {
		if len(signers) > 0 && !slices.Contains(signers, s) {
			out.Report.OK = false
			out.Report.Findings = append(out.Report.Findings, bus.AuditFinding{Problem: "checkpoints are signed by " + s + ", which is not trusted"})
		}
	}
	return out.Report, err
}

// AuditBlocks returns messages of the audit as they are stored, those after a sequence and the
// oldest first. There are no more if the list is empty. Only admins may call it.
func AuditBlocks(ctx context.Context, c *Client, after uint64) (bus.AuditBlocks, error) {
	return get[bus.AuditBlocks](ctx, c, at("/v1/audit/blocks").with("after", after))
}

// maxPage is the longest page that the services return.
const maxPage = 500

// all returns the items of all pages. page returns the one that begins at the cursor
// after, and the next cursor.
func all[T any](after *string, page func() ([]T, string, error)) ([]T, error) {
	for out := []T{}; ; {
		part, next, err := page()
		if err != nil {
			return nil, err
		}
		out = append(out, part...)
		switch next {
		case "":
			return out, nil
		case *after:
			return nil, bus.E(bus.Internal, "the service's pages do not end: cursor %.40q twice", next)
		}
		*after = next
	}
}
