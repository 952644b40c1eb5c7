package controls

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Control is a protection, and the tests that fail without it.
type Control struct {
	Name    string
	Without string // what happens without the protection
	Edits   []Edit // make the code as it would be without the protection
	Tests   []Test
}

// Test must pass with a protection, and fail without it.
type Test struct {
	Dir  string // of its package, from the root of the repository
	Name string // as in the output of go test, so with _ for a space

	// WantMessage is a part of the test's message without the protection. It proves that the test fails for this
	// reason. A test on a cluster must set it, because a busy machine can make that test fail too.
	WantMessage string

	// AlsoWithout names a second protection that would hide the loss of the first one. It is
	// missing in both runs, so that the test can pass only because of the first one.
	AlsoWithout string
}

// Without returns the edits that remove the named protections.
func Without(names ...string) []Edit {
	var edits []Edit
	for _, name := range names {
		i := slices.IndexFunc(Table, func(c Control) bool { return c.Name == name })
		if i < 0 {
			panic(fmt.Sprintf("no control is named %q", name))
		}
		edits = append(edits, Table[i].Edits...)
	}
	return edits
}

// NeedsCluster reports whether a test starts a cluster.
func (t Test) NeedsCluster() bool { return strings.HasPrefix(t.Dir, "test/") }

// Timeout limits one run of a test. A test that is still running then proves nothing, and fails its control.
func (t Test) Timeout() time.Duration {
	if t.NeedsCluster() {
		return 10 * time.Minute // with its wait for the processors
	}
	return 2 * time.Minute
}

// SubtestName returns the name of the subtest of TestControls for one of the control's tests.
func (c Control) SubtestName(test Test) string {
	return c.Name + "_" + strings.ReplaceAll(test.Name, "/", "_")
}

// Pattern returns the pattern for go test -run that selects this test alone.
func (t Test) Pattern() string { return "^" + strings.ReplaceAll(t.Name, "/", "$/^") + "$" }

// SharedPattern is like Pattern, but also selects the other subtests of this test that a control names. They share a
// cluster, so one run shows that all of them pass with their protections.
func (t Test) SharedPattern() string {
	top, _, isPart := strings.Cut(t.Name, "/")
	if !isPart {
		return t.Pattern()
	}
	var parts []string
	for _, c := range Table {
		for _, other := range c.Tests {
			part, isSibling := strings.CutPrefix(other.Name, top+"/")
			if isSibling && other.Dir == t.Dir && other.AlsoWithout == t.AlsoWithout {
				parts = append(parts, part)
			}
		}
	}
	return "^" + top + "$/^(" + strings.Join(parts, "|") + ")$"
}

// Table has all controls. Package internal/control/lease explains the terms of the first ones, and
// docs/design/encryption.md those of encrypted rooms.
var Table = slices.Concat(
	core,
	migratePlanControls,
	proxyControls,
	accessFiles,
	requests,
	topics,
	gateway,
	backupControls,
	streamCopyControls,
	leases,
	clocks,
	delegation,
	settings,
	inputs,
	singleSignOn,
	damageControls,
	accountDamageControls,
	networks,
	clients,
	queueControls,
	inviteControls,
	cursors,
	loginControls,
	grantControls,
	unnamedAccessControls,
	closedLoginControls,
	sessionControls,
	overloadControls,
	workloadControls,
	scriptControls,
	credentialControls,
	secretControls,
	roomLossControls,
	appServerControls,
	figuresControls,
	leftoverControls,
	separateAccountControls,
	truthfulCheckControls,
	rolloutControls,
	singleReplicaControls,
	shareControls,
	ownerRecordControls,
	ownerRuleControls,
	accountListControls,
	connectionLimitControls,
	leafControls,
	appRepairControls,
	doubtControls,
	assignmentControls,
	storeDiskControls,
	startControls,
	auditorControls,
	ownerAPIControls,
	diagnosisControls,
	viewerControls,
	webUIControls,
	patternControls,
	extendedRightsControls,
	limitedDefaultsControls,
	recoveryControls,
	removedAccessControls,
)

var core = []Control{
	// Decisions about access
	{
		"fresh-reads", "a stale replica decides, even without a quorum",
		[]Edit{
			before("services/authcallout/internal/callout/callout.go", "leaseExpiry, held := s.view.Lease()\n\tif !held {\n\t\treturn decision{",
				`plain, err := s.view.(*lease.View).PlainAccess(identity.User)
	return decision{plain, s.cfg.Now().Add(responseTTL), decide(plain, err, s.cfg.Now())}`),
			{"services/authcallout/internal/callout/callout.go", "if _, held := s.view.Lease(); !held {", "if false {"},
			{"services/authcallout/process.go", "p.service.Leave()", ""},
			{"services/authcallout/internal/callout/dispatch.go", "return held && s.Joined()", "return held || s.Joined()"},
			{"internal/natsd/stream/definitions.go", "AllowDirect: false", "AllowDirect: true"},
			before("cli/unibusctl/internal/ops/nodeconf/templates/nats/conf.d/accounts.conf", `"unibus.audit.authcallout-{{.}}"`, `"$JS.API.DIRECT.GET.>"`),
			before("internal/control/lease/renew.go", "// handleBarrierAck handles", `func (v *View) PlainAccess(k bus.UserKey) (*access.Access, error) {
	m, err := v.cfg.Conn.Request("$JS.API.DIRECT.GET."+usersStream+"."+stream.Subject(stream.Users, k.Hex()), nil, time.Second)
	if err != nil || m.Header.Get("Status") != "" {
		return nil, err
	}
	a := &access.Access{}
	return a, json.Unmarshal(m.Data, &a.User)
}
`),
		},
		[]Test{{Dir: "test/access", Name: "TestLeaseFencingWithoutQuorum", WantMessage: "after the quorum was lost"}},
	},
	{
		"response-expiry", "a server accepts an answer that is older than the lease",
		[]Edit{{"services/authcallout/internal/callout/mint.go", `"exp":%d,"jti":%q,"iat":%d,"iss":%q,"sub"`, `"unused":%d,"jti":%q,"iat":%d,"iss":%q,"sub"`}},
		[]Test{{Dir: "test/access", Name: "TestLeaseFencingRejectsLateResponse", WantMessage: "an answer that came late opened a connection"}},
	},
	{
		"ack-wait", "a revoke returns while a service still admits the user",
		[]Edit{before("internal/control/lease/holders.go", "holders := hs.filter(func(h *holderState) bool {", "return nil")},
		[]Test{{Dir: "test/access", Name: "TestLeaseFencingWaitsForSlowView", WantMessage: "after the revoke had returned"}},
	},
	{
		"own-barrier", "a service trusts old data after somebody deleted and recreated a stream",
		[]Edit{before("internal/control/lease/barriers.go", "if start, ok := b.inflight[token]; ok && b.confirmedAt", "b.confirmedAt = b.inflight[token].at")},
		[]Test{{Dir: "internal/control/lease", Name: "TestPublishAckGrantsNoLease"}},
	},
	{
		"carry-holders", "a change does not wait for a service that has just lost its network",
		[]Edit{before("internal/control/lease/barriers.go", `claim.Token = ""`, "continue")},
		[]Test{{Dir: "internal/control/lease", Name: "TestBarrierIncludesPreviousHolders"}},
	},
	{
		"release-waits", "a revoke returns while a sick node still admits the user",
		[]Edit{{"internal/control/lease/validity.go", `v.holds.pendingFor([]access.Change{{}}, time.Time{}, "")`, "[]*pendingAck{{change: access.Change{}, remaining: 1}}"}},
		[]Test{{Dir: "internal/control/lease", Name: "TestOutOfServiceNodeReleasesLease"}},
	},
	{
		"stale-load", "a service reloads older data and admits a revoked user",
		[]Edit{{"internal/control/lease/feed_apply.go", "data.lastSeq < v.data.lastSeq", "false"}},
		[]Test{{Dir: "internal/control/lease", Name: "TestLaggingReplicaIsNotInstalled"}},
	},
	{
		"setback", "two nodes come back from old snapshots, and a revoked user is in again",
		[]Edit{{"internal/control/lease/barriers.go", "ok && seq <= s.minSeq", "ok && seq < s.minSeq && false"}},
		[]Test{{Dir: "internal/control/lease", Name: "TestRollbackEndsLease"}},
	},
	{
		"setback-record", "the node that remembers a revoke returns late, and the revoked user stays in",
		[]Edit{{"internal/control/lease/rollback.go", "r.Created.Equal(d.created) && !d.HasRevision", "false && !d.HasRevision"}},
		[]Test{{Dir: "internal/control/lease", Name: "TestRollbackDetectedFromNewestRecord"}},
	},
	{
		"silent-feed", "one broken disk takes the lease from healthy services",
		[]Edit{{"internal/control/lease/feed_watch.go", "len(unread) == 0 || feed.reader.Buffered() > 0", "true"}},
		[]Test{{Dir: "internal/control/lease", Name: "TestStalledFeedIsDetected"}},
	},
	{
		"lease", "a service decides without a quorum, or after a pause",
		[]Edit{
			{"internal/control/lease/validity.go", "return !isReleased &&", "return true || !isReleased &&"},
			{"internal/control/lease/validity.go", "return start.Add(v.cfg.Lease), held", "return now.Add(v.cfg.Lease), held || true"},
		},
		[]Test{{Dir: "test/access", Name: "TestLeaseFencingWithoutQuorum", WantMessage: "after the quorum was lost"}, {Dir: "test/access", Name: "TestPartition", WantMessage: "after it was cut off, with a lease of"}},
	},
	{
		"caller-recheck", "a revoked user's waiting request still takes effect",
		[]Edit{{"internal/control/change/store.go", "if c.Check == nil {", "if true {"}},
		[]Test{
			{Dir: "test/access", Name: "TestLifecycle/revoked_caller_writes_nothing", WantMessage: "written without asking about the caller again"},
			{Dir: "test/api", Name: "TestInterrupted/revoke_stops_delayed_requests", WantMessage: "by a revoked admin: 201"},
			{Dir: "test/api", Name: "TestInterrupted/resumed_service_changes_nothing", WantMessage: "by a revoked admin: 201"},
			{Dir: "test/rooms", Name: "TestBlobs/revoke_aborts_upload", WantMessage: "stored all the same"},
		},
	},
	{
		"sso-key", "whoever gets hold of somebody's ID token is in with a key of their own",
		[]Edit{{"services/membership/internal/api/sso/sso.go", `nonce != "" && token.Nonce != nonce`, "false"}},
		[]Test{{Dir: "services/membership/internal/api/sso", Name: "TestVerifyIDToken"}},
	},
	{
		"sso-fresh", "an old token, which a provider repeats for disabled accounts, counts as a sign-in",
		[]Edit{{"services/membership/internal/api/sso/sso.go", "now.Sub(issuedAt) > challengeTTL ||", ""}},
		[]Test{{Dir: "services/membership/internal/api/sso", Name: "TestVerifyIDToken"}},
	},
	{
		"sso-revoked", "a revoked person signs in again",
		[]Edit{{"internal/control/access/sso.go", `case u.Status == bus.Revoked:
		return bus.E(bus.Forbidden, "%s is revoked", u.Handle)`, `case false:
		return bus.E(bus.Forbidden, "%s is revoked", u.Handle)`}},
		[]Test{{Dir: "internal/control/access", Name: "TestAdmitEvaluatesIDTokens"}},
	},

	// Open connections
	{
		"kick", "a revoked user stays connected",
		[]Edit{before("services/authcallout/internal/callout/enforce.go", "e.notifyOtherUsers(change)", "e.afterUnlock = append(e.afterUnlock, func() { done(lease.EnforcementResult{}) })\nreturn")},
		[]Test{{Dir: "test/access", Name: "TestEnforce/suspend_closes_connections", WantMessage: "is alive 1s after the change returned"}},
	},
	{
		"wait-in-silence", "suspended users can send messages to each other",
		[]Edit{before("services/authcallout/internal/callout/mint.go", "return m.admitToAccount(authReq, identity, userAccess, sys.SuspendedAccount, perms, m.limitedSessionLength(authReq), expires)",
			"perms = []byte(`\"pub\":{},\"sub\":{},\"subs\":-1,\"data\":-1,\"payload\":-1`)")},
		[]Test{{Dir: "test/access", Name: "TestEnforce/suspend_closes_connections", WantMessage: "who waits publishes to"}},
	},
	{
		"connect-recheck", "a user stays connected who logged in during the revoke",
		[]Edit{{"services/authcallout/internal/callout/enforce.go", `e.checkSelectedConns(conn.owner, []*connection{conn}, reason)`, ""}},
		// The sweep would close the connection too.
		[]Test{{Dir: "test/access", Name: "TestEnforceRace", WantMessage: "connections live 1s after the revoke returned", AlsoWithout: "writer-sweep"}},
	},
	{
		"untagged-session", "a session whose rights nobody can read keeps what its user has lost",
		[]Edit{{"internal/control/access/session.go", "|| s.mayHaveLostRightDuring(session, current)", ""}},
		[]Test{{Dir: "internal/control/access", Name: "TestUnreadableTagsGrantNothing"}},
	},
	{
		"sweep", "connections survive a revoke that happened while no auth service ran",
		[]Edit{
			before("services/authcallout/internal/callout/sweep.go", "var lists sys.ConnectionLists", "return true"),
		},
		[]Test{{Dir: "test/access", Name: "TestEnforceAcrossRestarts", WantMessage: "is alive"}},
	},
	{
		"sweep-first", "a server that returns from a network failure admits users before its old connections are checked",
		[]Edit{
			before("services/authcallout/internal/callout/sweep.go", "isSwept := hadLeaseBefore &&", "return true"),
			before("services/authcallout/internal/callout/sweep.go", "_, isUnswept := e.unsweptNodes.Load(node)", "return true"),
		},
		[]Test{
			{Dir: "services/authcallout/internal/callout", Name: "TestSweepLocalServerFailsWithoutList"},
			{Dir: "services/authcallout/internal/callout", Name: "TestSingleUserListDoesNotMarkServerSwept"},
		},
	},
	{
		"writer-sweep", "a revoke counts as proven although a silent server may keep connections open",
		[]Edit{before("internal/control/change/disconnect.go", "a.releaseCaller()\n\tdefer a.holdCaller()\n\n\t// Close the connections.\n\tlists", "return res, err")},
		[]Test{{Dir: "test/access", Name: "TestRevokeConfirmation/paused_server_is_named", WantMessage: "exit 0: already_revoked paused"}},
	},
	{
		"cap", "one member takes all connections",
		[]Edit{{"services/authcallout/internal/callout/enforce.go", "if user.limitCheckQueued ||", "if true || user.limitCheckQueued ||"}},
		[]Test{{Dir: "test/access", Name: "TestEnforce/connection_limit_closes_oldest", WantMessage: "60 are open"}},
	},

	// Login and permissions
	{
		"nonce-grammar", "a malicious server gets a request signed in place of a nonce",
		[]Edit{before("bus/key.go", "return 11 <= len(nonce)", "return true")},
		[]Test{{Dir: "bus/client", Name: "TestDialSignsNonces"}, {Dir: "bus", Name: "TestServerNonceRejectsOtherPayloads"}},
	},
	{
		"low-order-key", "a user can register a key for which everyone can sign",
		[]Edit{before("bus/key.go", "slot := &validKeyCache[", "return nil")},
		[]Test{{Dir: "bus", Name: "TestLowOrderKeysAreRejected"}},
	},
	{
		"client-signature", "anyone can log in with somebody's public key",
		[]Edit{{"services/authcallout/internal/callout/login.go", "if !verifyNonceSignature(key, r.nonce, r.sig) {", "if false {"}},
		[]Test{{Dir: "services/authcallout/internal/callout", Name: "TestVerifyClientRejectsInvalidProof"}},
	},
	{
		"nonce", "an attacker can replay one signature forever",
		[]Edit{{"services/authcallout/internal/callout/login.go", "if !bus.IsServerNonce([]byte(r.nonce)) {", "if false {"}},
		[]Test{{Dir: "services/authcallout/internal/callout", Name: "TestVerifyClientRejectsInvalidProof"}},
	},
	{
		"empty-permissions", "a user without rights may do everything, because NATS reads an empty list so",
		[]Edit{
			{"services/authcallout/internal/callout/mint.go", "perms.Pub.Deny = []string{\">\"}\n\t}", "}\n\tif len(userAccess.Rooms) == 0 {\n\t\tperms = jwt.Permissions{}\n\t}"},
			{"services/authcallout/internal/callout/mint.go", "if direction.Empty() {", "if false && direction.Empty() {"},
		},
		[]Test{{Dir: "test/access", Name: "TestAccessMatrix", WantMessage: `nobody subscribes to ">": denied=false`}},
	},
	{
		"no-reply-permissions", "members may publish outside their rooms",
		[]Edit{
			before("services/authcallout/internal/callout/mint.go", "if len(perms.Pub.Allow) == 0 {\n\t\tperms.Pub.Deny", "perms.Resp = &jwt.ResponsePermission{MaxMsgs: 1, Expires: 2 * time.Minute}"),
			{"services/authcallout/internal/callout/mint.go", "if perms.Resp != nil {", "if false {"},
		},
		[]Test{{Dir: "test/access", Name: "TestAccessMatrix", WantMessage: `answering "room.secret.x.y": <nil>, want a denial`}},
	},
	{
		"connection-caps", "one member fills the servers with subscriptions",
		[]Edit{{"services/authcallout/internal/callout/mint.go", "return baseSubscriptions + subscriptionsPerRoom*len(a.Rooms), payload", "return jwt.NoLimit, jwt.NoLimit"}},
		[]Test{{Dir: "services/authcallout/internal/callout", Name: "TestMintedAdmissions"}},
	},
	{
		"connect-pace", "one looping program delays all other logins",
		[]Edit{before("services/authcallout/internal/callout/ratelimit.go", "costPerConnect := time.Second / time.Duration(c.limit.PerSecond)", "return true")},
		[]Test{
			{Dir: "services/authcallout/internal/callout", Name: "TestConnectRateLimit"},
			{Dir: "test/api", Name: "TestThreats/reconnect_loop_is_rate_limited", WantMessage: "connects of a loop were answered"},
		},
	},

	// API
	{
		"shift-end", "a colleague for one night keeps the role for ever",
		[]Edit{{"internal/control/record/membership.go", "if m.ExpiresAt == nil || now.Before(*m.ExpiresAt) {", "if true {"}},
		[]Test{
			{Dir: "internal/control/access", Name: "TestTemporaryMembershipExpiresWithoutWrite"},
			{Dir: "test/access", Name: "TestEnforce/temporary_membership_expires", WantMessage: "is alive"},
		},
	},
	{
		"reserved-handles", "a member takes the name of a program and misleads readers of the audit",
		[]Edit{before("bus/user.go", "for _, name := range reservedHandles {", "return nil")},
		[]Test{{Dir: "bus", Name: "TestProgramNamesAreReservedHandles"}},
	},
	{
		"access-loss", "a mistake in an access file suspends half the team, or the last admin",
		[]Edit{
			before("cli/unibusctl/internal/access/accessplan/plan.go", "if p.countAdmins() == 0 && p.adminsBefore > 0 {", "return"),
			before("cli/unibusctl/internal/access/accessplan/losses.go", "userCount := p.peopleBefore", "return"),
		},
		[]Test{
			{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestPlan"},
			{Dir: "test/cli", Name: "TestEverydayCommands/access_as_a_file", WantMessage: "would lose all their access"},
		},
	},
	{
		"shift-credential", "a connection outlives the shift while no service of unibus runs",
		[]Edit{{"internal/control/access/session.go", "if a.ShiftEnd.IsZero() ||", "if true || a.ShiftEnd.IsZero() ||"}},
		[]Test{
			{Dir: "services/authcallout/internal/callout", Name: "TestCredentialExpiresWithTemporaryMembership"},
			{Dir: "test/access", Name: "TestEnforceAcrossRestarts", WantMessage: "is alive"},
		},
	},
	{
		"authorize", "members can make themselves admins or owners",
		[]Edit{before("services/membership/internal/api/may.go", "switch act {\n\tcase meShow", "return nil")},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestMay"}},
	},
	{
		"own-run", "an attacker can resend a captured request to another node",
		[]Edit{{"services/membership/internal/api/auth.go", `if verified.Run != "" &&`, `if false && verified.Run != "" &&`}},
		[]Test{{Dir: "test/api", Name: "TestThreats/T29_process_bound_replay_takes_effect_once", WantMessage: "to n2"}},
	},
	{
		"request-signature", "anyone can send or alter requests in somebody's name",
		[]Edit{{"bus/sig/sig.go", "!ed25519.Verify(", "false && !ed25519.Verify("}},
		[]Test{
			{Dir: "bus/sig", Name: "TestEveryByteOfARequestIsSigned"},
			{Dir: "test/api", Name: "TestThreats/T31_tampered_requests_are_rejected", WantMessage: "instead of"},
		},
	},
	{
		"nonce-once", "an attacker can resend a captured request",
		[]Edit{
			before("internal/control/change/nonces.go", "id := sha256.Sum256(", "return nil"),
			before("services/membership/internal/api/nonces.go", "sum := sha256.Sum256(", "return nil"),
		},
		[]Test{
			{Dir: "test/access", Name: "TestLifecycle/nonce_is_single_use", WantMessage: `q: <nil>, want "unauthenticated"`},
			{Dir: "test/api", Name: "TestThreats/T29_replay_takes_effect_once", WantMessage: "times, with"},
			{Dir: "services/membership/internal/api", Name: "TestNonceCacheRejectsReplays"},
		},
	},
	{
		"revoke-person", "a thief who replaced the stolen key survives the revoke",
		[]Edit{before("internal/control/access/persons.go", "covered := true", "return lineage, nil")},
		[]Test{
			{Dir: "internal/control/access", Name: "TestLineageSelectsKeysToRevoke"},
			{Dir: "test/api", Name: "TestInsiders/T52_revoke_follows_rotated_key", WantMessage: "thief is admitted"},
		},
	},
	{
		"self-rotations", "a thief outruns every revoke by replacing the key again",
		[]Edit{{"internal/control/change/revoke.go", "if rotations < maxSelfRotations {", "if true {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestSelfRotationIsRateLimited"}},
	},
	{
		"names-stay", "a newcomer takes the name of somebody else, and with it the roles that an access file gives to that name",
		[]Edit{before("internal/control/change/handles.go", "for _, owner := range c.owners {", "return nil")},
		[]Test{{Dir: "internal/control/change", Name: "TestHandleIsNeverReassigned"}},
	},
	{
		"dead-invites", "the old invites of a former admin let people in when they become an admin again",
		[]Edit{{"internal/control/change/users.go", "cannotInviteReason(newUser, state.Now) == \"\"", "false"}},
		[]Test{{Dir: "test/access", Name: "TestLifecycle/invalidated_invite_stays_invalid", WantMessage: "and back: the invite is open"}},
	},
	{
		"own-end", "an admin whose access ends makes it last for ever",
		[]Edit{{"internal/control/access/delegation.go", "case expiresAfter(earlierExpiry(", "case false && expiresAfter(earlierExpiry("}},
		[]Test{{Dir: "internal/control/change", Name: "TestExpiringAdminCannotGrantLongerAccess"}},
	},
	{
		"consent", "a member forces a colleague into rooms and so closes their connections",
		[]Edit{{"internal/control/change/member_rules.go", ":= needsConsent && !state.Person(callerKey)", ":= false && !state.Person(callerKey)"}},
		[]Test{{Dir: "test/api", Name: "TestInsiders/T54_invitations_cannot_disconnect", WantMessage: "hears of no invitation"}},
	},
	{
		"own-request", "a user who asks for access to a room lets themselves in",
		[]Edit{{"internal/control/access/access_requests.go", "case !p.selfApproval:", "case true:"}},
		[]Test{{Dir: "internal/control/access", Name: "TestAccessRequestGrant"}},
	},
	{
		"trusted-room", "a user who was removed from the room that let them into another one stays there",
		[]Edit{{"internal/control/access/access_requests.go", "if m.Through == \"\" ||", "if true ||"}},
		[]Test{{Dir: "internal/control/access", Name: "TestGrantToAccessEndsWithSourceMembership"}},
	},
	{
		"add-limit", "a member does the same to a user who accepts rooms in advance",
		[]Edit{{"internal/control/change/consent.go", "if len(addTimes) < maxAddsPerCaller {", "if true {"}},
		[]Test{{Dir: "test/api", Name: "TestInsiders/T54_auto_accept_is_rate_limited", WantMessage: "far too often"}},
	},

	// Limits
	{
		"audit-folds", "a member pushes old entries out of the audit by repeating requests",
		[]Edit{before("internal/control/audit/fold.go", "key, limitRepeats := repeatKeyOf(e)", "return false")},
		[]Test{{Dir: "internal/control/audit", Name: "TestRepeatedEntriesAreFolded"}},
	},
	{
		"access-kept", "a member pushes out the entries about changes of access",
		[]Edit{{"internal/control/audit/writer.go", "if w.accessWriter != nil && changesAccess(e) {", "if false {"}},
		[]Test{{Dir: "test/api", Name: "TestInsiders/T64_full_audit_log_keeps_access_changes", WantMessage: "1 and 0 entries"}},
	},
	{
		"places", "one user's slow requests block all others",
		[]Edit{
			{"services/membership/internal/api/throttle/semaphore.go", "case s.perUser[user] >= s.maxPerUser:", "case false:"},
			{"services/membership/internal/api/operation.go", "a.authorize(x.caller, act, pathTarget); err != nil {", "error(nil); err != nil && pathTarget.roomExists {"},
		},
		[]Test{{Dir: "test/api", Name: "TestThreats/stalled_requests_block_nobody", WantMessage: "answered were"}},
	},
	{
		"door", "strangers use up the API's connections",
		[]Edit{
			{"services/membership/internal/api/throttle/conn_limiter.go", "if l.anonPerAddress[tracked.network] >= maxAnonConnsPerAddress &&", "if false &&"},
			{"services/membership/internal/api/throttle/conn_limiter.go", "if len(l.conns) >= l.maxConns &&", "if false &&"},
		},
		[]Test{{Dir: "services/membership/internal/api/throttle", Name: "TestConnLimiterEvictsAnonymousFirst"}},
	},
	{
		"sender-share", "one member fills a room, and nobody else can write there",
		[]Edit{{"services/membership/internal/rooms/recorder/space.go", "stillRecent+s.current+size > retention.MaxBytes/senderShareDivisor", "false && stillRecent > 0"}},
		[]Test{{Dir: "services/membership/internal/rooms/recorder", Name: "TestSenderShareLimit"}},
	},
	{
		"sender-rate", "one sender uses the full speed of the disks",
		[]Edit{{"services/membership/internal/rooms/recorder/space.go", "if !isUncontended && !r.limiterFor(m.RateKey).allows(int(size), m.rateLimitCost(), now) {", "if false && isUncontended {"}},
		[]Test{{Dir: "services/membership/internal/rooms/recorder", Name: "TestSenderRateLimit"}},
	},
	{
		"reserve", "members fill a bucket, and then nobody can log in or be revoked",
		[]Edit{
			{"internal/control/change/quota.go", "case role == bus.Admin || exempt:", "case true:"},
			{"services/membership/internal/api/quota.go", "reserved+clusterBytes > capacity*8/10", "false"},
		},
		[]Test{
			{Dir: "internal/control/change", Name: "TestBucketQuotaReservesSpaceForAdmins"},
			{Dir: "test/api", Name: "TestThreats/revoke_works_with_full_buckets", WantMessage: "maximum bytes exceeded"},
		},
	},

	{
		"budgets", "one member takes the space of all rooms",
		[]Edit{{"services/membership/internal/api/quota.go", "if person.Role == bus.Admin {", "if true {"}},
		[]Test{{Dir: "test/api", Name: "TestThreats/quota_is_per_user", WantMessage: "beyond the budget"}},
	},

	// Rooms and files
	{
		"exec-guard", "the command of a killed worker runs beside the next delivery of its job",
		[]Edit{{"cli/unibusctl/internal/supervisor/guard_unix.go", "read -r dismissal && exit", "read -r dismissal; exit"}},
		[]Test{{Dir: "cli/unibusctl/internal/supervisor", Name: "TestKilledWorkerLeavesNoProcess", WantMessage: "dead worker's command"}},
	},
	{
		"late-result", "a worker that was paused makes a dead letter of a job that another one has finished",
		[]Edit{{"bus/client/queue_claim.go", "return ownershipMaybeLost, nil", "return ownershipHeld, nil"}},
		[]Test{{Dir: "test/queues", Name: "TestWorkers/late-results", WantMessage: "lost contact for too long"}},
	},
	{
		"expired-request", "a host that was paused runs a request that has timed out",
		[]Edit{{"bus/client/live_expiry.go", "isPastDeadline := !m.expiry.at.IsZero() &&", "isPastDeadline := false &&"}},
		[]Test{{Dir: "test/rooms", Name: "TestFleetSafety/expired_requests", WantMessage: "has expired"}},
	},
	{
		"alert-source", "any webhook resolves the alerts of older ones",
		[]Edit{{"cli/unibusctl/internal/rooms/alerts/alert.go", " && s.hook == other.hook", ""}},
		[]Test{{Dir: "cli/unibusctl/internal/rooms/alerts", Name: "TestRecreatedHookResolvesEarlierAlerts"}},
	},
	{
		"alert-successor", "a leaked webhook resolves the alerts of the one that has replaced it",
		[]Edit{{"cli/unibusctl/internal/rooms/alerts/alert.go", " && s.createdAt.Before(other.createdAt)", ""}},
		[]Test{{Dir: "cli/unibusctl/internal/rooms/alerts", Name: "TestRecreatedHookResolvesEarlierAlerts"}},
	},
	{
		"message-on-stdin", "a member's message runs as a command of whoever forwards the room",
		[]Edit{{"cli/unibusctl/internal/rooms/forward/command.go", `Line: f.Command,`, `Line: f.Command + " " + string(m.Data),`}},
		[]Test{
			{Dir: "cli/unibusctl/internal/rooms/forward", Name: "TestShellDoesNotInterpretMessage"},
			{Dir: "test/rooms", Name: "TestRooms/forwarder_delivers_every_message", WantMessage: `handed on: "0; $(id) forward alice`},
		},
	},
	{
		"feed-repair", "subscribers lose messages when a node dies",
		[]Edit{
			{"bus/client/sequencer.go", "if needsFetch && plan.retryTimer == nil {", "if needsFetch && false {"},
			{"bus/client/sequencer.go", "case m.Seq == s.nextSeq:", "case true:"},
		},
		[]Test{{Dir: "test/rooms", Name: "TestDurableRoomsSurviveNodeFaults", WantMessage: "to hear all of"}},
	},
	{
		"blob-barrier", "a stale replica decides which files exist",
		[]Edit{before("internal/room/files/store.go", "ack, err := s.publish(ctx, barrier,", "return s.getLastMessages(ctx, filters)")},
		[]Test{{Dir: "test/rooms", Name: "TestBlobs/transfers_survive_node_kill", WantMessage: "without a quorum"}},
	},
	{
		"blob-limits", "one room takes the space for all files",
		[]Edit{before("internal/room/files/upload.go", "case len(blobs) > min(limits.Count, bus.MaxBlobCount):", "case true:")},
		[]Test{{Dir: "test/rooms", Name: "TestBlobs/room_file_limits_hold", WantMessage: "files of"}},
	},
	{
		"blob-reserve", "no file can be deleted from a full store",
		[]Edit{{"internal/room/files/reservation.go", "int64(info.State.Bytes) + size + headroomBytes", "int64(0)"}},
		[]Test{{Dir: "test/rooms", Name: "TestBlobs/full_store_allows_deletes", WantMessage: "nobody was refused"}},
	},
	{
		"clean-headers", "a member's message header stops or truncates the room's stream",
		[]Edit{
			{"services/membership/internal/rooms/recorder/headers.go", "if strings.HasPrefix(name, bus.HeaderPrefix) {", "if true {"},
			{"services/membership/internal/rooms/recorder/headers.go", "err := bus.CheckHeaders(out)", "err := error(nil)"},
		},
		[]Test{{Dir: "test/rooms", Name: "TestRooms/foreign_headers_are_dropped", WantMessage: "has the header"}},
	},
	{
		"own-inbox", "a member makes the recorder publish to foreign rooms or to JetStream",
		[]Edit{{"services/membership/internal/rooms/recorder/store.go", "|| !protocol.IsOwnInbox(sender, reply)", ""}},
		[]Test{{Dir: "test/rooms", Name: "TestRooms/recorder_replies_only_to_own_inbox", WantMessage: "alice heard"}},
	},
	{
		"minimum-age", "one member pushes out everybody's messages",
		[]Edit{{"services/membership/internal/rooms/recorder/space.go", "if usage.measuredAt.IsZero() {", "if true {"}},
		[]Test{
			{Dir: "services/membership/internal/rooms/recorder", Name: "TestFullRoomKeepsRetainedMessages"},
			{Dir: "test/api", Name: "TestThreats/flood_cannot_evict_history", WantMessage: "what alice has said is gone"},
		},
	},
	{
		"hidden-messages", "a hidden password stays readable",
		[]Edit{
			{"services/membership/internal/rooms/recorder/history.go", "return record.Hidden.Has(m.Seq)", "return false"},
			{"internal/room/history/history.go", "err = s.SecureDeleteMsg(ctx, seq)", ""},
		},
		[]Test{{Dir: "test/rooms", Name: "TestRooms/deleted_message_is_not_delivered", WantMessage: "messages, and calls"}},
	},
	{
		"blob-digest", "the cluster stores a file that differs from the signed one",
		[]Edit{{"services/membership/internal/api/blobs.go", "; got != x.digest {", "; false && got != x.digest {"}},
		[]Test{{Dir: "test/rooms", Name: "TestBlobs/tampered_upload_is_rejected", WantMessage: "stored all the same"}},
	},
	{
		"record-recheck", "the recorder stores messages of a member who was removed meanwhile",
		[]Edit{{"services/membership/internal/rooms/recorder/store.go", "&& a.MayPublishTopic(id, m.Topic, state.Now)", ""}},
		[]Test{{Dir: "test/rooms", Name: "TestRooms/removed_member_is_not_recorded", WantMessage: "nothing more of who was removed"}},
	},
	{
		"line-ends", "whoever may no longer write keeps a line to the recorder",
		[]Edit{{"services/membership/builder.go", "b.recorder.PublishStreams.Changed(ch)", ""}},
		[]Test{{Dir: "test/rooms", Name: "TestRooms/removal_closes_publish_stream", WantMessage: "is still open after the change"}},
	},
	{
		"line-recheck", "a removal returns, and messages that come over lines are stored all the same",
		[]Edit{{"services/membership/internal/rooms/recorder/store.go", "a, err := view.Access(m.Sender)\n", "a, err := view.Access(m.Sender)\n\tif m.viaStream {\n\t\treturn err == nil\n\t}\n"}},
		[]Test{{Dir: "test/rooms", Name: "TestRooms/publish_streams_keep_order_and_access", WantMessage: "nothing more of who was removed, also over lines", AlsoWithout: "line-ends"}},
	},
	{
		"line-binding", "a load balancer that ends TLS stores messages in the name of all who pass",
		[]Edit{{"services/membership/internal/api/publish_stream.go", "return err == nil && subtle.ConstantTimeCompare([]byte(expected), []byte(binding)) == 1", "return err == nil && subtle.ConstantTimeCompare([]byte(expected), []byte(expected)) == 1"}},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestPublishStreamIsBoundToTLSConnection"}},
	},
	{
		"hook-speaks-only", "a hook connects, signs requests and joins rooms like a user",
		[]Edit{
			{"internal/control/access/rights.go", "case !a.User.Kind().MayConnect():", "case false:"},
			{"internal/control/change/rooms.go", "if !user.Kind().MayJoinRooms() {", "if false {"},
			{"internal/control/change/users.go", "case !u.Kind().MayBeChanged():", "case false:"},
			{"internal/control/access/rights.go", "hook := e.user.Hook; hook != nil", "hook := e.user.Hook; false"},
		},
		[]Test{
			{Dir: "internal/control/change", Name: "TestHookCanOnlyWriteToItsRoom"},
			{Dir: "test/api", Name: "TestHooks/hook_key_grants_no_access", WantMessage: "a hook connects"},
		},
	},
	{
		"hook-standing", "a revoked or expired secret still publishes",
		[]Edit{before("internal/control/access/hooks.go", "valid := slices.ContainsFunc(", "return true")},
		[]Test{
			{Dir: "internal/control/change", Name: "TestHookSecretValidity"},
			{Dir: "test/api", Name: "TestHooks/revoked_secret_is_rejected", WantMessage: ", revoked", AlsoWithout: "record-recheck"},
		},
	},
	{
		"hook-reader", "a program goes on reading a room that whoever set it up has lost",
		[]Edit{{"internal/control/access/hooks.go", "&& creatorStayedMember(s, hookAccess.User.Hook.Room, secret)", ""}},
		[]Test{
			{Dir: "internal/control/change", Name: "TestReadTokenRequiresContinuousMembership"},
			{Dir: "test/api", Name: "TestHooks/read_token_only_reads", WantMessage: "reads after"},
		},
	},
	{
		"audit-file", "lines that nobody has written are taken for a part of an exported audit",
		[]Edit{{"internal/control/audit/file.go", "if uncovered.Seq < v.mustBeCoveredBelowSeq && !c.contradicted {", "if false {"}},
		[]Test{{Dir: "internal/control/audit", Name: "TestFileDetectsForgedBlock"}},
	},

	// Operation
	{
		"ca-overlap", "a certificate rotation locks out clients or routes",
		[]Edit{before("cli/unibusctl/internal/ops/pki/rotate.go", "for _, s := range nodes {\n\t\tif why := s.distrustReason(", "return nil")},
		[]Test{{Dir: "cli/unibusctl/internal/ops/pki", Name: "TestOverlap"}, {Dir: "test/nodes", Name: "TestAuthorities", WantMessage: `exit 0, want 1 and "n2 does not trust`}},
	},
	{
		"pinned-ca", "join also trusts a CA that nobody compared",
		[]Edit{{"cli/unibusctl/internal/join/join.go", "len(certs) == 1", "len(certs) >= 1"}},
		[]Test{{Dir: "cli/unibusctl", Name: "TestPinnedCATrustsNothingElse"}},
	},
	{
		"deploy-check", "the nodes get a configuration that fails at the next restart",
		[]Edit{{"cli/unibusctl/internal/ops/deploy/deploy.go", "case diag.Critical:", "case -1:"}},
		[]Test{{Dir: "test/nodes", Name: "TestDeployPlanted", WantMessage: "an expired certificate: exit 3, want 1"}},
	},
	{
		"deploy-look", "a deployment starts although a node has no space or is the wrong machine",
		[]Edit{before("cli/unibusctl/internal/ops/deploy/deploy.go", "nodeByMachineID := map[string]string{}", "return nil")},
		[]Test{{Dir: "cli/unibusctl/internal/ops/deploy", Name: "TestDeployFit"}},
	},
	{
		"apply-unseen", "an older directory reopens an ended share",
		[]Edit{{"cli/unibusctl/internal/ops/applied/record.go", "(isUnseen || isFormerValue)", "(isUnseen && false || isFormerValue)"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/applied", Name: "TestUndone", WantMessage: "an older directory"}},
	},
	{
		"apply-old-keys", "an older directory brings a replaced key back",
		[]Edit{{"cli/unibusctl/internal/ops/applied/record.go", "(isUnseen || isFormerValue)", "(isUnseen || isFormerValue && false)"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/applied", Name: "TestUndone", WantMessage: "old keys after a pull"}},
	},
	{
		"apply-not-done", "a share is reported as ended while a node still has it",
		[]Edit{{"cli/unibusctl/internal/ops/rollout/plan.go", "case len(harmfulChanges) > 0:", "case false:"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/rollout", Name: "TestEndOfAccessIsNotDoneWithANodeDown", WantMessage: "is reported as done"}},
	},
	{
		"deploy-level", "the nodes get programs that cannot read their data",
		[]Edit{{"cli/unibusctl/internal/ops/deploy/level.go", "if programs[program] < clusterLevel {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/deploy", Name: "TestCheckLevel", WantMessage: "programs of level 9 at level 10"}},
	},
	{
		"deploy-lock", "two runs change the nodes at once",
		[]Edit{{"cli/unibusctl/internal/ops/remote/lock.go", "wasAsked || h.IsLocal()", "wasAsked || true"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/deploy", Name: "TestLock", WantMessage: "a second run"}},
	},
	{
		"deploy-known", "a stage cuts the nodes off with other secrets, or brings a stolen CA back",
		[]Edit{{"cli/unibusctl/internal/ops/deploy/trust.go", "return 2*n <= len(reports)", "return true"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/deploy", Name: "TestStageOfWhatTheNodesKnow"}},
	},
	{
		"rollout-stop", "a rollout continues after a node failed to return, and ends the quorum",
		[]Edit{{"cli/unibusctl/internal/ops/rollout/engine.go", "do); err != nil {\n\t\t\treturn r.stoppedAt(s.Node, err)", "do); err != nil {\n\t\t\tcontinue"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/rollout", Name: "TestRolloutStopsAtTheFirst"}},
	},
	{
		"rollout-gate", "a rollout stops a node while another one is down",
		[]Edit{before("cli/unibusctl/internal/ops/gate/gate.go", "_, err := g.waitForGate(ctx, exceptNode)", "return nil")},
		[]Test{{Dir: "test/nodes", Name: "TestGate/a_node_that_does_not_come_back", WantMessage: `exit 0, want 3 and "n3 is not ready"`}},
	},
	{
		"page-origin", "another website reads or controls unibusctl ui through the operator's browser",
		[]Edit{before("cli/unibusctl/internal/ui/auth.go", `origins := r.Header.Values("Origin")`, "return true")},
		[]Test{{Dir: "cli/unibusctl/internal/ui", Name: "TestUnauthenticatedGetOnlyStaticFiles"}},
	},
	{
		"page-link", "a copy of the link from the terminal's history opens unibusctl ui",
		[]Edit{{"cli/unibusctl/internal/ui/auth.go", "delete(a.links, key)", ""}},
		[]Test{{Dir: "cli/unibusctl/internal/ui", Name: "TestLoginLinkIsSingleUse"}},
	},
	{
		"printable-output", "a member's text controls the operator's terminal",
		[]Edit{
			{"internal/wording/printable.go", "if !strings.ContainsFunc(s, needsSanitizing) {", "if true {"},
			before("cli/unibusctl/internal/term/screen.go", "var b strings.Builder\n\tb.Grow(len(doc))", "return string(doc)"),
		},
		[]Test{{Dir: "cli/unibusctl/internal/term", Name: "TestUntrustedTextCannotControlTerminal"}},
	},
	{
		"quoted-commands", "a member's name puts a command into a line that the operator pastes",
		[]Edit{{"bus/error.go", "case s != \"\" && !strings.ContainsFunc(s, needsQuoting):", "case true:"}},
		[]Test{{Dir: "bus", Name: "TestCommandsAreQuoted"}},
	},
	{
		"bounded-ssh", "a compromised node fills the operator's memory",
		[]Edit{{"cli/unibusctl/internal/ops/remote/ssh.go", "keep := min(len(p), b.limit-b.Len())", "keep := len(p)"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/remote", Name: "TestRunLimitsNodeOutput"}},
	},
	{
		"two-serve", "a fault that all nodes share, such as full disks, takes all of them out of service",
		[]Edit{
			before("services/membership/internal/node/decision.go", "serving := 0", `return ""`),
			{"services/membership/internal/node/supervisor.go", "case !hasTriedStop && health.peersServing:", "case !hasTriedStop:"},
		},
		[]Test{{Dir: "services/membership/internal/node", Name: "TestLeavingServiceNeedsPeerAgreement"}, {Dir: "services/membership/internal/node", Name: "TestSupervisorStopsAndStartsServer"}},
	},
	{
		"one-node-leaves", "two faulty nodes leave service at the same moment",
		[]Edit{{"services/membership/internal/node/decision.go", "case p.Grant != in.node:", "case false:"}},
		[]Test{{Dir: "services/membership/internal/node", Name: "TestAtMostOneNodeLeavesService"}},
	},

	// Backup, repair, import
	{
		"backup-signature", "a forged backup makes its author an admin",
		[]Edit{
			{"cli/unibusctl/internal/data/backup/file.go", "if f.Signer != signer {", "if false {"},
			{"cli/unibusctl/internal/data/backup/file.go", "if key.Verify(", "if false && key.Verify("},
		},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestBackupSignature"}},
	},
	{
		"backup-whole", "a restore brings back a damaged file",
		[]Edit{{"internal/room/files/copy.go", "case blob.Size != c.size || blob.SHA256 != hex.EncodeToString(c.digest.Sum(nil)):", `case hex.EncodeToString(nil) != "":`}},
		[]Test{{Dir: "cli/unibusctl/internal/data/backup", Name: "TestBackupContents"}},
	},
	{
		"payload-of-one-replica", "a backup takes a room's message from the one replica that differs",
		[]Edit{{"internal/natsd/replica/payloads.go", "if !sameMessage(src.head, expected) {", "if false && !sameMessage(src.head, expected) {"}},
		[]Test{{Dir: "internal/natsd/replica", Name: "TestPayloadIsSharedOnlyIfHeadersAgree"}},
	},
	{
		"replicas-differ", "nobody notices a damaged disk, and a refill spreads the damage",
		[]Edit{{"internal/natsd/replica/read.go", "if len(findings[f]) < maxSequences {", "if false {"}},
		[]Test{{Dir: "internal/natsd/replica", Name: "TestMergeFindsDamagedReplica"}},
	},
	{
		"refill-from-equal", "a refill copies a loss to the last intact node",
		[]Edit{{"cli/unibusctl/internal/ops/resync/refill.go", "if d.Node != node {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/resync", Name: "TestRefillFromEqualNodesOnly"}},
	},
	{
		"slow-not-missing", "a refill empties a healthy node that was only busy",
		[]Edit{{"cli/unibusctl/internal/ops/resync/refill.go", "hasWorkingReplica := hasReplica", "hasWorkingReplica := false && hasReplica"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/resync", Name: "TestSlowIsNotMissing"}},
	},
	{
		"lost-room", "a deleted room comes back empty, and nobody hears of it",
		[]Edit{{"internal/room/history/history.go", "return !hadStream && now.Sub(firstStoredAt) < newRoomGracePeriod", "return !hadStream || true"}},
		[]Test{{Dir: "internal/room/history", Name: "TestMayCreateStream"}},
	},
	{
		"restart-first", "a repair deletes a stream that the restart of a server cures",
		[]Edit{{"internal/control/rescue/repair.go", "&& uptimes[node] >= minUptime", "&& uptimes[node] < 0"}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestRestartFirst"}},
	},
	{
		"import-tombstone", "an import brings back revoked users and removed members",
		[]Edit{
			{"cli/unibusctl/internal/data/importer/plan.go", "p.state.User(u.Key); ok", "p.state.User(u.Key); ok && current.Status != bus.Revoked"},
			{"cli/unibusctl/internal/data/importer/plan.go", "p.state.Room(r.ID); ok", "p.state.Room(r.ID); ok && current.Status == bus.RoomActive"},
			{"cli/unibusctl/internal/data/importer/plan.go", "case hasRecord && current.Status == bus.Removed:", "case false:"},
			{"cli/unibusctl/internal/data/importer/plan.go", "case userStatus == bus.Revoked:", "case false && userStatus == bus.Revoked:"},
		},
		[]Test{{Dir: "cli/unibusctl/internal/data/importer", Name: "TestImportTombstones"}},
	},
	{
		"import-admins", "an admin of the old system becomes one here unasked",
		[]Edit{{"cli/unibusctl/internal/data/importer/plan.go", "&& !p.docs.admins[u.Key]", "&& false"}},
		[]Test{{Dir: "cli/unibusctl/internal/data/importer", Name: "TestImportAdmins"}},
	},
	{
		"tombstones", "a restore gives a revoked user access again",
		[]Edit{before("internal/control/rescue/restore.go", "case liveErr != nil:\n\t\tp.skip(PartUsers, savedRecord.Key,", "case true:\np.writes[PartUsers][savedRecord.Key] = savedRecord")},
		[]Test{{Dir: "internal/control/rescue", Name: "TestRestoreTombstonesWin"}},
	},
	{
		"only-frozen", "a repair loses a revoke that was written during the copy",
		[]Edit{{"internal/control/rescue/repair.go", "case StreamFrozen:", "case StreamFrozen, StreamWritable:"}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestRepairable"}},
	},

	// Encrypted rooms
	{
		"roster-signer", "the servers add a member or an owner",
		[]Edit{{"bus/seal/roster.go", "!maySign(r.Signer)", "false && !maySign(r.Signer)"}},
		[]Test{{Dir: "bus/seal", Name: "TestFollows"}, {Dir: "bus/client", Name: "TestKeysServerCannotAddMembers"}},
	},
	{
		"roster-chain", "the servers return a room to an old state, or show members different states",
		[]Edit{
			{"bus/seal/roster.go", "r.Epoch != wantEpoch", "false && r.Epoch != wantEpoch"},
			{"bus/seal/roster.go", "r.Previous != wantHash", "false && r.Previous != wantHash"},
		},
		[]Test{{Dir: "bus/seal", Name: "TestFollows"}},
	},
	{
		"room-pin", "the servers do the same to a program after its restart, or call the room unencrypted",
		[]Edit{
			{"bus/client/room_keys.go", "trusted = t.Rooms[r.roomID]", "_ = t.Rooms[r.roomID]"},
			{"bus/client/room_keys.go", "entry := t.Rooms[r.roomID]", "entry := TrustedRoom{}"},
			{"bus/client/encrypt.go", "if serversSayEncrypted || k == nil {", "if true {"},
		},
		[]Test{{Dir: "bus/client", Name: "TestKeysDetectRollback"}, {Dir: "bus/client", Name: "TestKeysDetectPlaintextDowngrade"}},
	},
	{
		"admit-by-owner", "the servers name a stranger as a member, who then gets the next key",
		[]Edit{before("bus/client/rekey.go", "for _, m := range current.Members", "for user, keptRole := range serverRoles {\nnextRoles[user] = keptRole\n}")},
		[]Test{{Dir: "bus/client", Name: "TestKeysServerCannotAddMembers"}},
	},
	{
		"admission-once", "the servers bring back a member whom an owner removed",
		[]Edit{{"bus/seal/admission.go", "roster.Member(user); isMember {", "roster.Member(user); false && isMember {"}},
		[]Test{{Dir: "bus/seal", Name: "TestAdmission"}},
	},
	{
		"keys-in-use", "keys are removed that a stored message or file still needs",
		[]Edit{{"internal/room/roomkeys/forget.go", "if !oldest.At.IsZero() && oldest.At.Before(neededSince) {", "if false {"}},
		[]Test{{Dir: "internal/room/roomkeys", Name: "TestFirstNeededEpoch"}},
	},
	{
		"skipped-history", "the servers hide an appointment from a newcomer, whose number of the room is still right",
		[]Edit{{"bus/client/room_keys.go", "err := r.verifySkippedHistory(ctx); err != nil", "false"}},
		[]Test{{Dir: "bus/client", Name: "TestKeysAppointmentInALongHistory"}},
	},
	{
		"envelope-context", "the servers pass off a key of one room or epoch as that of another",
		[]Edit{before("bus/seal/envelope.go", "b := appendU64(appendRoom(nil, r.Room), r.Epoch)", "return nil")},
		[]Test{{Dir: "bus/seal", Name: "TestEnvelopeIsBoundToItsContext"}},
	},
	{
		"message-sender", "a member writes in another member's name",
		[]Edit{
			{"bus/seal/message.go", "case hasPath && cache.verify(batchSignature, len(path) > 1):", "case hasPath || cache.verify(batchSignature, true):"},
			{"bus/seal/message.go", "case ed25519.Verify(sender[:], ", "case true || ed25519.Verify(sender[:], "},
			{"bus/seal/file.go", "if !ed25519.Verify(o.file.Sender[:],", "if false && !ed25519.Verify(o.file.Sender[:],"},
		},
		[]Test{{Dir: "bus/seal", Name: "TestMemberForgesMember"}, {Dir: "bus/seal", Name: "TestBeforeFirstRelease"}},
	},
	{
		"key-questions", "a member names unknown keys until a reader drops what others say",
		[]Edit{{"bus/client/key_lookup.go", "if epoch <= r.newestRoster().Epoch {", "if true {"}},
		[]Test{{Dir: "bus/client", Name: "TestUnknownEpochsDoNotBlockOtherSenders"}},
	},
	{
		"replay", "the servers repeat old messages",
		[]Edit{before("bus/seal/tracker.go", "t.mu.Lock()\n\tdefer t.mu.Unlock()\n\n\tsessions := t.senders[sender]", "return Order{}, nil")},
		[]Test{{Dir: "bus/seal", Name: "TestTracker"}, {Dir: "bus/client", Name: "TestKeysRejectReplayedMessages"}},
	},
}
