package api

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
)

type emptyRequest struct{}

type userPath struct {
	User apibody.UserName `path:"user" json:"-"`
}

func (p *userPath) target(c *caller) target { return target{user: c.lookupUserKey(p.User, "")} }

// resolve replaces the username in the path with that user's key.
func (p *userPath) resolve(c *caller) error {
	u, err := c.findUser(p.User, "")
	p.User = apibody.UserName(u.Key.NKey())
	return err
}

type usersAnswer struct {
	Users []bus.UserInfo `json:"users"`
	Next  string         `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. Empty on the last page."`
}

type userAnswer struct {
	User bus.UserDetail `json:"user"`
}

func (u userAnswer) Revision() uint64 { return u.User.Revision }

type accessAnswer struct {
	Access bus.AccessInfo `json:"access"`
}

func (c *caller) userNotFound(name apibody.UserName) error {
	err := bus.E(bus.NotFound, "no user %s", name)
	if c.isAdminOrAuditor() {
		return err.WithHint("unibusctl user list")
	}
	return err.WithHint("ask them for their username, which unibusctl whoami shows")
}

// findUser looks up a user by username or key, subject to what the caller may see. Admins and auditors find every user.
// Other callers can find themselves, active users, and current or former members of room, which may be "". Any other
// user is reported as not found, exactly like an unknown one.
func (c *caller) findUser(name apibody.UserName, room bus.RoomID) (record.User, error) {
	u, _, err := c.state.Find(string(name))
	code := bus.CodeOf(err)
	_, _, isInRoom := c.state.Membership(room, u.Key)
	isVisible := c.isAdminOrAuditor() || u.Key == c.key || u.ActiveAt(c.state.Now) || isInRoom

	switch {
	case code == bus.Internal && c.isAdminOrAuditor(): // an unreadable record
		return record.User{}, err
	case err == nil && isVisible:
		return u, nil
	}
	return record.User{}, c.userNotFound(name)
}

// lookupUserKey returns the named user's key, or the zero key if the user is unknown or not visible to the caller. This
// allows an action to be authorized before the caller learns whether the user exists.
func (c *caller) lookupUserKey(name apibody.UserName, room bus.RoomID) bus.UserKey {
	u, _ := c.findUser(name, room)
	return u.Key
}

type meAnswer struct {
	userAnswer
	AccessRevision uint64 `json:"access_revision" doc:"Changes whenever a user, grant, token, workload login, room or membership is written. Poll it to learn when to reload those lists. An expiry or the use of a token doesn't change it."`
}

func (a *api) getMe(_ context.Context, c *caller, _ *emptyRequest) (meAnswer, error) {
	detail, err := access.UserDetail(c.state, c.key)
	detail.UserInfo = c.visibleUser(detail.UserInfo)
	detail.Rooms = c.visibleGrants(detail.Rooms)
	detail.ViewedAccounts = c.accountsWith(viewer)
	detail.OwnedAccounts = c.accountsWith(owner)
	return meAnswer{userAnswer{detail}, access.NewestRevision(c.state)}, err
}

type budgetAnswer struct {
	Budget bus.Budget `json:"budget"`
}

func (a *api) getMyQuota(ctx context.Context, c *caller, _ *emptyRequest) (budgetAnswer, error) {
	b, err := a.quotas.quotaWithFiles(ctx, c.state.Person(c.key))
	return budgetAnswer{b}, err
}

type encryptionKeyRequest struct {
	N         int64     `json:"n" minimum:"1" doc:"The key's version number, which must be higher than that of the caller's previous key."`
	Public    []byte    `json:"public" doc:"The combined ML-KEM-768 and X25519 public key (1,216 bytes)."`
	CreatedAt time.Time `json:"created_at"`
	Signature []byte    `json:"signature" doc:"A signature made with the caller's identity key. docs/design/encryption.md defines what is signed."`
}

func (r *encryptionKeyRequest) key() bus.EncryptionKey {
	return bus.EncryptionKey{N: uint64(r.N), Public: r.Public, CreatedAt: r.CreatedAt, Signature: r.Signature}
}

func (r *encryptionKeyRequest) check(c *caller) error { return r.key().Verify(c.key) }

func (a *api) setEncryptionKey(ctx context.Context, c *caller, in *encryptionKeyRequest) (bus.Change, error) {
	return c.admin.Change(ctx, string(meEncryptionKey), bus.AuditEntry{User: c.key.NKey()}, func() (change.Result, error) {
		return c.admin.Store.SetEncryptionKey(ctx, c.key, in.key())
	})
}

type consentRequest struct {
	apibody.SetConsent

	keys []bus.UserKey // keys of Users
}

// resolve sets r.keys to the keys of r.Users, the users who may add the caller to rooms without an invitation.
func (r *consentRequest) resolve(c *caller) error {
	r.keys = []bus.UserKey{}
	for _, name := range r.Users {
		u, err := c.findUser(name, "" /* no room */)
		if err != nil {
			return err
		}
		r.keys = append(r.keys, u.Key)
	}
	return nil
}

// setConsent stores who may add the caller to rooms without an invitation.
func (a *api) setConsent(ctx context.Context, c *caller, in *consentRequest) (bus.Change, error) {
	return c.admin.Change(ctx, string(meConsent), bus.AuditEntry{User: c.key.NKey()}, func() (change.Result, error) {
		return c.admin.Store.SetConsent(ctx, c.key, bus.Consent{Users: in.keys, Rooms: in.Rooms})
	})
}

type listUsersQuery struct {
	Limit  int        `query:"limit" minimum:"1" maximum:"500" default:"100" doc:"The maximum number of items to return."`
	After  string     `query:"after" doc:"The pagination cursor. To get the next page, pass the value of next from the previous response."`
	Status bus.Status `query:"status" doc:"Only list users with this status."`
	Role   bus.Role   `query:"role" doc:"Only list users with this role."`

	Invite schema.InviteID `query:"invite" doc:"Only list the hosts that joined with this reusable invite."`
	Prefix string          `query:"prefix" doc:"Only list users whose username begins with this text."`
	Keys   schema.NKeyList `query:"keys" doc:"Only list the users with these public nkeys, and any other keys that have the same usernames after a key rotation. Give up to 100 keys, separated by commas. Can't be combined with prefix."`

	SimilarTo string `query:"similar_to" doc:"Only list users whose username is one typo away from this name: one added, missing or wrong character, or two swapped ones."`
}

// find returns the page of users that the query selects, and the cursor for the next one.
func (q *listUsersQuery) find(ctx context.Context, c *caller) ([]bus.UserInfo, string, error) {
	query := bus.UserQuery{
		Status: q.Status, Role: q.Role, Prefix: q.Prefix, Invite: string(q.Invite), SimilarTo: q.SimilarTo, After: q.After, Limit: q.Limit,
	}
	if q.Keys == "" {
		return c.admin.Users(ctx, query)
	}
	if q.Prefix != "" {
		return nil, "", invalidf("set either `keys` or `prefix`, not both")
	}

	nkeys := strings.Split(string(q.Keys), ",")
	if len(nkeys) > protocol.MaxKeysPerQuery {
		return nil, "", invalidf("`keys` can list at most %d keys", protocol.MaxKeysPerQuery)
	}
	var keys []bus.UserKey
	for _, nkey := range nkeys {
		k, err := bus.ParseUserKey(nkey)
		if err != nil {
			return nil, "", err
		}
		keys = append(keys, k)
	}
	return c.admin.UsersAmong(keys, query)
}

func (a *api) listUsers(ctx context.Context, c *caller, in *listUsersQuery) (usersAnswer, error) {
	users, next, err := in.find(ctx, c)
	for i, u := range users {
		users[i] = c.visibleUser(u)
	}
	return usersAnswer{users, next}, err
}

// getUser returns a user's details. Only admins, auditors and that user see the rooms, groups, grants and invitations.
func (a *api) getUser(ctx context.Context, c *caller, in *userPath) (userAnswer, error) {
	detail, err := c.admin.User(ctx, string(in.User))
	detail.Rooms = c.visibleGrants(detail.Rooms)
	detail.UserInfo = c.visibleUser(detail.UserInfo)

	if !c.isAdminOrAuditor() && detail.SignPub != c.key {
		detail.Rooms = []bus.RoomGrant{}
		detail.Account = nil // the user's single sign-on account, not an application account
		detail.RoleGroup = ""
		detail.Grants = nil
		detail.GroupLimits = nil
		detail.DefaultAccount = ""
		if c.standingIn(detail.Home) == outsider {
			detail.Home = ""
		}
		detail.Invitations = []bus.RoomInvitation{}
		detail.Consent = (*bus.Consent)(nil).WithNonNilLists() // empty lists
	}

	if c.hidesHookName(detail.SignPub) {
		// Hook is "room/name". The name may reveal a topic, so replace it with the hook's generated username.
		room, _, _ := strings.Cut(detail.Hook, "/")
		detail.Hook = room + "/" + string(detail.Handle)
	}
	return userAnswer{detail}, err
}

type formerNamesAnswer struct {
	Names []bus.FormerName `json:"names"`
}

func (a *api) listFormerNames(ctx context.Context, c *caller, _ *emptyRequest) (formerNamesAnswer, error) {
	names, err := c.admin.FormerNames(ctx)
	return formerNamesAnswer{names}, err
}

type addUserRequest struct{ apibody.AddUser }

func (r *addUserRequest) check(*caller) error {
	_, err := bus.ParseUserKey(string(r.SignPub))
	return err
}

func (r *addUserRequest) target(*caller) target {
	k, _ := bus.ParseUserKey(string(r.SignPub)) // check has parsed it
	return target{user: k}
}

func (r *addUserRequest) setup() bus.UserSetup {
	setup := bus.UserSetup{Machine: r.Machine, DisableKey: r.DisableKey}
	for _, g := range r.Grants {
		request := grantRequest{Grant: g.Grant}
		setup.Grants = append(setup.Grants, bus.InitialGrant{Account: g.Account, Change: request.change()})
	}
	return setup
}

type patchUserRequest struct {
	userPath
	apibody.PatchUser
	IfMatch schema.RevisionTag `header:"If-Match" json:"-"`
}

// check rejects a request that changes nothing.
func (r *patchUserRequest) check(*caller) error {
	removesSomething := r.NoAccount || r.NoDefaultAccount || r.DisableKey || r.NoHome
	if r.Handle == nil && r.Role == nil && !r.ExpiresAt.Set && r.Budget == nil && r.Machine == nil && r.Home == "" && !removesSomething {
		return invalidf("nothing to change: set at least one of handle, role, expires_at, budget, machine or no_account")
	}
	return nil
}

// resolve keeps the name of a user who is released from their home, because that requires the request to name a key.
func (r *patchUserRequest) resolve(c *caller) error {
	if !r.NoHome {
		return r.userPath.resolve(c)
	}
	_, err := c.findUser(r.User, "")
	return err
}

func (a *api) patchUser(ctx context.Context, c *caller, in *patchUserRequest) (bus.Change, error) {
	return c.admin.PatchUser(ctx, string(in.User), bus.UserPatch{
		Handle: in.Handle, Role: in.Role, Expires: in.ExpiresAt.Set, ExpiresAt: in.ExpiresAt.Value, Budget: in.Budget,
		Machine: in.Machine, NoAccount: in.NoAccount, NoDefaultAccount: in.NoDefaultAccount, DisableKey: in.DisableKey,
		Home: in.Home, NoHome: in.NoHome, Revision: in.IfMatch.Revision(),
	})
}

type revokeRequest struct {
	userPath
	OnlyThisKey bool `query:"only_this_key" doc:"Revoke only this key, and leave any keys that replaced it valid. You must identify the user by key."`
}

// resolve checks that the user to be revoked exists. Unlike userPath.resolve, it does not replace the name with a key,
// because revoking by username affects different keys than revoking by key.
func (r *revokeRequest) resolve(c *caller) error {
	_, err := c.findUser(r.User, "")
	return err
}

type rotateRequest struct {
	userPath
	apibody.RotateUser
}

func (r *rotateRequest) check(*caller) error {
	_, err := bus.ParseUserKey(string(r.SignPub))
	return err
}

// isApplied reports whether the caller's key has already been replaced by the new key in this request. Users who rotate
// their own key lose access before the new key is active, and the rotation must still be allowed to finish.
func (r *rotateRequest) isApplied(state access.State, caller bus.UserKey) bool {
	newKey, err := bus.ParseUserKey(string(r.SignPub))
	u, _, _ := state.User(caller)
	return err == nil && u.RotatedTo != nil && *u.RotatedTo == newKey
}

// parseAdmissions verifies the admissions in a key rotation request and returns them by room. An admission is a signed
// statement that a key may receive an encrypted room's key. Each must be signed by oldKey and name newKey.
func parseAdmissions(in []apibody.RoomAdmission, oldKey, newKey bus.UserKey) (map[bus.RoomID][]byte, error) {
	out := map[bus.RoomID][]byte{}
	for _, a := range in {
		admission, err := seal.ParseAdmission(a.Admission)
		if err != nil || admission.Owner != oldKey || admission.User != newKey || admission.Room != a.Room {
			return nil, invalidf("an admission must be signed by the old key, and name the new key and its room")
		}
		out[a.Room] = a.Admission
	}
	return out, nil
}

// rotateUser replaces a user's key with a new one. The request may include admissions, which are the old key's signed
// statements that the new key may receive the keys of encrypted rooms.
func (a *api) rotateUser(ctx context.Context, c *caller, in *rotateRequest) (bus.Change, error) {
	oldKey, err1 := bus.ParseUserKey(string(in.User))
	newKey, err2 := bus.ParseUserKey(string(in.SignPub))
	if err := cmp.Or(err1, err2); err != nil {
		return bus.Change{}, err
	}
	admissions, err := parseAdmissions(in.Admissions, oldKey, newKey)
	if err != nil {
		return bus.Change{}, err
	}

	result, err := c.admin.Change(ctx, audit.UserRotate, bus.AuditEntry{User: oldKey.NKey(), Detail: "to " + newKey.NKey()},
		func() (change.Result, error) {
			return c.admin.Store.RotateUserWithAdmissions(ctx, oldKey, newKey, admissions)
		})
	if err == nil && !result.Already && oldKey == c.key { // count users who have really just replaced their own key
		a.metrics.selfRotations.Inc()
	}
	return result, err
}

// explainAccess returns what a user may do on NATS.
func (a *api) explainAccess(ctx context.Context, c *caller, in *userPath) (accessAnswer, error) {
	info, err := c.admin.Access(ctx, string(in.User))
	info.User = c.visibleUser(info.User)
	info.Rooms = c.visibleGrants(info.Rooms)
	return accessAnswer{info}, err
}

type credentialsAnswer struct {
	Access bus.UserAccess `json:"access"`
}

// listCredentials returns what a user has access to. For admins and auditors, it also lists the credentials of other
// users that this user has created or seen.
func (a *api) listCredentials(ctx context.Context, c *caller, in *userPath) (credentialsAnswer, error) {
	info, err := c.admin.UserAccess(ctx, string(in.User))

	// Show roles in a form that the caller's client understands, if that client is old.
	info.User = c.visibleUser(info.User)
	info.Rooms = c.visibleGrants(info.Rooms)
	if !c.isAdminOrAuditor() { // the list describes other users
		info.Seen = bus.Credentials{}
	}
	return credentialsAnswer{info}, err
}

// userOperations returns the routes for users.
func userOperations() []operation {
	notFound := []int{http.StatusForbidden, http.StatusNotFound}
	return []operation{
		readOperation(route.Spec{
			ID: "showMe", Method: http.MethodGet, Path: "/v1/me", Tag: "users", Summary: "Show your own user",
			Detail: "Returns the user who signed the request, including their rooms, pending invitations and access to " +
				"application accounts.",
			Response: meAnswer{userAnswer{exampleDetail}, 42},
		}, meShow, (*api).getMe),
		queryOperation(route.Spec{
			ID: "showBudget", Method: http.MethodGet, Path: "/v1/me/budget", Tag: "users", Summary: "Show your quota",
			Detail: "The quota limits your rooms, webhooks, storage and write requests per day. Returns the usage and " +
				"limit of each. A limit of 0 means unlimited, which is the case for admins. Write requests (`changes`) are " +
				"counted separately on each node, so that figure covers only the node that responds. An admin can raise your " +
				"limits with `PATCH /v1/users/{user}`.",
			Response: budgetAnswer{exampleBudget},
		}, meShow, (*api).getMyQuota),
		writeOperation(route.Spec{
			ID: "setEncryptionKey", Method: http.MethodPut, Path: "/v1/me/encryption-key", Tag: "users",
			Summary: "Publish your encryption key",
			Detail: "Owners of end-to-end encrypted rooms use this public key to send you the keys that decrypt their " +
				"messages. It must be signed with the key that you log in with, and have a higher version number than your " +
				"previous encryption key.",
			Body: exampleEncryptionKey, Errors: []int{http.StatusForbidden, http.StatusConflict},
		}, http.StatusOK, meEncryptionKey, (*api).setEncryptionKey),
		writeOperation(route.Spec{
			ID: "setConsent", Method: http.MethodPut, Path: "/v1/me/consent", Tag: "users",
			Summary: "Choose which room invitations you accept automatically",
			Detail: "Normally, a room's owner can only invite you, and you must accept to become a member. Send a list of " +
				"users and a list of rooms: invitations from those users, or to those rooms, are accepted automatically. The " +
				"lists replace your previous ones. Admins can always add you without asking.",
			Body:   consentRequest{Users: []apibody.UserName{"alice"}, Rooms: []bus.RoomID{"ops"}},
			Errors: []int{http.StatusNotFound, http.StatusConflict},
		}, http.StatusOK, meConsent, (*api).setConsent),
		writeOperation(route.Spec{
			ID: "addUser", Method: http.MethodPost, Path: "/v1/users", Tag: "users", Summary: "Register a public key as a new user",
			Detail: "Requires the admin role. You get status 409 if the key has ever been registered, even if it was later " +
				"revoked.",
			Body: apibody.AddUser{SignPub: exampleHex, Handle: "alice", Role: bus.Member}, Errors: []int{http.StatusForbidden, http.StatusConflict},
		}, http.StatusCreated, audit.UserAdd, func(_ *api, ctx context.Context, c *caller, in *addUserRequest) (bus.Change, error) {
			return c.admin.AddUserWith(ctx, in.target(c).user, in.Handle, in.Role, in.setup())
		}),
		readOperation(route.Spec{
			ID: "listUsers", Method: http.MethodGet, Path: "/v1/users", Tag: "users", Summary: "List users",
			Detail:   "Requires the admin or auditor role. Users are sorted by public key. " + pagingNote,
			Response: usersAnswer{[]bus.UserInfo{exampleUser}, ""}, Errors: []int{http.StatusForbidden},
		}, userList, (*api).listUsers),
		queryOperation(route.Spec{
			ID: "listFormerNames", Method: http.MethodGet, Path: "/v1/names", Tag: "users",
			Summary:  "List the previous usernames of renamed users",
			Detail:   "Requires the admin or auditor role. A previous username stays reserved for the person who had it.",
			Response: formerNamesAnswer{[]bus.FormerName{{Handle: "alicia", User: exampleAlice, Now: "alice"}}},
			Errors:   []int{http.StatusForbidden},
		}, userList, (*api).listFormerNames),
		readOperation(route.Spec{
			ID: "showUser", Method: http.MethodGet, Path: "/v1/users/{user}", Tag: "users", Summary: "Show a user",
			Detail: "Admins and auditors can see any user. Ordinary users can see their own details. They can also look up " +
				"any active user, but don't see which rooms that user is in. Looking up an inactive user gives them status " +
				"404.",
			Response: userAnswer{exampleDetail}, Errors: []int{http.StatusNotFound},
		}, userShow, (*api).getUser),
		writeOperation(route.Spec{
			ID: "changeUser", Method: http.MethodPatch, Path: "/v1/users/{user}", Tag: "users",
			Summary: "Change a user's name, role, expiry or other settings",
			Detail: "Requires the admin role. If you send `If-Match` and the user has changed since that revision, you get " +
				"status 409.",
			Body: map[string]any{"role": bus.Admin, "expires_at": nil},
		}, http.StatusOK, audit.UserSet, (*api).patchUser),
		writeOperation(route.Spec{
			ID: "revokeUser", Method: http.MethodPost, Path: "/v1/users/{user}/revoke", Tag: "users",
			Summary: "Revoke a user permanently",
			Detail: "Requires the admin role. Identify the user by username, which revokes their newest key, or by public " +
				"key. If the user has replaced that key themselves, the replacements are revoked too, because a thief could " +
				"have made them. If an admin replaced it, the new key stays valid, and the response lists it in " +
				"`kept`. The revocation isn't complete while the response's `known_secrets` lists anything: replace or end those " +
				"secrets, or keep them with `POST /v1/users/{user}/keep-secrets`. " + auditNote,
		}, http.StatusOK, audit.UserRevoke, func(_ *api, ctx context.Context, c *caller, in *revokeRequest) (bus.Change, error) {
			return c.admin.RevokeUser(ctx, string(in.User), in.OnlyThisKey)
		}),
		writeOperation(route.Spec{
			ID: "suspendUser", Method: http.MethodPost, Path: "/v1/users/{user}/suspend", Tag: "users", Summary: "Suspend a user",
			Detail: "Requires the admin role. The user loses access until you resume them. " + auditNote,
		}, http.StatusOK, audit.UserSuspend, func(_ *api, ctx context.Context, c *caller, in *userPath) (bus.Change, error) {
			return c.admin.SuspendUser(ctx, string(in.User))
		}),
		writeOperation(route.Spec{
			ID: "resumeUser", Method: http.MethodPost, Path: "/v1/users/{user}/resume", Tag: "users", Summary: "Resume a suspended user",
			Detail: "Requires the admin role. The user gets back the access that they had before the suspension.",
		}, http.StatusOK, audit.UserResume, func(_ *api, ctx context.Context, c *caller, in *userPath) (bus.Change, error) {
			return c.admin.ResumeUser(ctx, string(in.User))
		}),
		writeOperation(route.Spec{
			ID: "rotateUser", Method: http.MethodPost, Path: "/v1/users/{user}/rotate", Tag: "users",
			Summary: "Replace a user's key",
			Detail: "Admins can replace any user's key, and users can replace their own up to three times a day. The new key " +
				"inherits the username, role and rooms, and the old key is revoked. If the request is interrupted, send it " +
				"again.",
			Body: rotateRequest{SignPub: exampleHex},
		}, http.StatusOK, audit.UserRotate, (*api).rotateUser),
		readOperation(route.Spec{
			ID: "explainAccess", Method: http.MethodGet, Path: "/v1/users/{user}/access", Tag: "users",
			Summary: "Show a user's NATS permissions",
			Detail: "Available to admins, auditors and the user concerned. Returns exactly the subjects that the user would be " +
				"allowed to use if they connected now.",
			Response: accessAnswer{exampleAccess}, Errors: notFound,
		}, userAccess, (*api).explainAccess),
		queryOperation(route.Spec{
			ID: "listCredentials", Method: http.MethodGet, Path: "/v1/users/{user}/credentials", Tag: "users",
			Summary: "List a user's access and the credentials that they may know",
			Detail: "Available to admins, auditors and the user concerned. Use it to find out what to replace when someone " +
				"leaves. The `seen` field lists other users' keys and tokens that this user created or was shown, and is " +
				"only filled in for admins and auditors. The secrets themselves aren't included.",
			Response: credentialsAnswer{bus.UserAccess{User: exampleUser, Rooms: []bus.RoomGrant{exampleGrant}}}, Errors: notFound,
		}, userAccess, (*api).listCredentials),
	}
}
