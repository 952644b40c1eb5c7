package api

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
)

// The expected rights, written by hand from the design: y (yes), f (forbidden) or
// n (not found). The columns are the callers of TestMay, in the same order.
var mayTable = map[action]string{
	//               admin owner writer reader former stranger self
	meShow:               "y     y     y      y      y      y        y",
	meEncryptionKey:      "y     y     y      y      y      y        y",
	meConsent:            "y     y     y      y      y      y        y",
	publishStreamOpen:    "y     y     y      y      y      y        y", // the recorder decides about each message
	userShow:             "y     y     y      y      y      y        y",
	appStatsList:         "y     y     y      y      y      y        y", // see TestMaySeeFigures
	roomList:             "y     y     y      y      y      y        y",
	userList:             "y     f     f      f      f      f        f",
	audit.UserAdd:        "y     f     f      f      f      f        f",
	audit.UserSet:        "y     f     f      f      f      f        f",
	audit.UserRevoke:     "y     f     f      f      f      f        f",
	audit.UserSuspend:    "y     f     f      f      f      f        f",
	audit.UserResume:     "y     f     f      f      f      f        f",
	connectionList:       "y     f     f      f      f      f        y",
	audit.ConnectionKick: "y     f     f      f      f      f        f",
	audit.InviteCreate:   "y     f     f      f      f      f        f",
	inviteList:           "y     f     f      f      f      f        f",
	audit.InviteTakeOver: "y     f     f      f      f      f        f",
	audit.AccountGrant:   "y     f     f      f      f      f        f",
	audit.AccountRevoke:  "y     f     f      f      f      f        f",
	loginList:            "y     f     f      f      f      f        y",
	audit.TokenCreate:    "y     f     f      f      f      f        y",
	audit.TokenRevoke:    "y     f     f      f      f      f        y",
	issuerList:           "y     f     f      f      f      f        f",
	audit.IssuerSet:      "y     f     f      f      f      f        f",
	audit.IssuerRemove:   "y     f     f      f      f      f        f",
	audit.WorkloadSet:    "y     f     f      f      f      f        f",
	audit.WorkloadRevoke: "y     f     f      f      f      f        f",
	planPreview:          "y     f     f      f      f      f        f",
	grantPreview:         "y     f     f      f      f      f        f",
	machineCheck:         "y     f     f      f      f      f        f",
	workloadTest:         "y     f     f      f      f      f        f",
	audit.InviteRenew:    "y     f     f      f      f      f        f",
	audit.InviteWithdraw: "y     f     f      f      f      f        f",
	roomListAll:          "y     f     f      f      f      f        f",
	auditList:            "y     f     f      f      f      f        f",
	auditVerify:          "y     f     f      f      f      f        f",
	clusterShow:          "y     f     f      f      f      f        f",
	ssoShow:              "y     f     f      f      f      f        f",
	ssoTest:              "y     f     f      f      f      f        f",
	audit.SSOSet:         "y     f     f      f      f      f        f",
	audit.UserSignIn:     "f     f     f      f      f      f        f", // as for inviteRedeem
	audit.UserRotate:     "y     f     f      f      f      f        y",
	userAccess:           "y     f     f      f      f      f        y",

	audit.UserKeepSecrets:  "y     f     f      f      f      f        f",
	serviceCreate:          "y     f     f      f      f      f        f",
	audit.TokenRotate:      "y     f     f      f      f      f        y",
	audit.HookEndOldSecret: "y     y     f      f      n      n        f",

	// this depends on the owner of the new room: see the targets
	audit.RoomCreate:          "y     f     f      f      f      f        y",
	roomShow:                  "y     y     y      y      n      n        y",
	memberList:                "y     y     y      y      n      n        y",
	roomMessages:              "n     y     y      y      n      n        y",
	queueShow:                 "n     y     y      y      n      n        y",
	queuePause:                "n     y     f      f      n      n        f",
	queueResume:               "n     y     f      f      n      n        f",
	queuePurge:                "n     y     f      f      n      n        f",
	queueRetry:                "n     y     f      f      n      n        f",
	queueDiscard:              "n     y     f      f      n      n        f",
	queueSettings:             "y     f     f      f      f      f        f",
	queueSet:                  "y     f     f      f      f      f        f",
	queueDelete:               "y     f     f      f      f      f        f",
	consumerList:              "n     y     f      f      n      n        f",
	consumerDelete:            "n     y     f      f      n      n        f",
	roomPresence:              "f     y     f      f      n      n        f",
	roomAudit:                 "y     y     f      f      n      n        f",
	audit.RoomSet:             "y     y     f      f      n      n        f",
	audit.RoomArchive:         "y     y     f      f      n      n        f",
	audit.RoomHide:            "y     y     f      f      n      n        y",
	blobList:                  "n     y     y      y      n      n        y",
	blobGet:                   "n     y     y      y      n      n        y",
	blobPut:                   "n     y     y      f      n      n        f",
	blobDelete:                "n     y     y      f      n      n        f",
	memberPreview:             "y     y     f      f      n      n        f",
	audit.MemberSet:           "y     y     f      f      n      n        f",
	audit.AccessRequestCreate: "y     y     y      y      y      y        y",
	audit.AccessRequestDeny:   "y     y     f      f      n      n        y",
	audit.MemberAccept:        "n     y     y      y      y      n        y", // the Store checks whether the caller is invited
	audit.MemberRemove:        "y     y     f      f      n      n        y",
	hookList:                  "y     y     y      y      n      n        y",
	audit.HookCreate:          "y     y     f      f      n      n        f",
	audit.HookRenew:           "y     y     f      f      n      n        f",
	audit.HookRevoke:          "y     y     f      f      n      n        f",
	forwardList:               "y     y     y      y      n      n        y",
	forwardSave:               "n     y     y      y      n      n        y",
	roomKeys:                  "y     y     y      y      n      n        y",
	roomRekey:                 "f     y     f      f      n      n        f",
	roomGrant:                 "f     y     f      f      n      n        y",
	inviteRedeem:              "f     f     f      f      f      f        f", // new users use another way
	"room.destroy":            "f     f     f      f      f      f        f", // an unknown action
}

func TestMay(t *testing.T) {
	me, other := bus.UserKey{1}, bus.UserKey{2}
	callers := []struct {
		name    string
		subject principal
		target  target
	}{
		{"admin", principal{me, bus.Admin}, target{user: other, room: "ops"}},
		{"owner", principal{me, bus.Member}, target{user: other, room: "ops", callerRole: bus.Owner, wasEverMember: true}},
		{"writer", principal{me, bus.Member}, target{user: other, room: "ops", callerRole: bus.Writer, wasEverMember: true}},
		{"reader", principal{me, bus.Member}, target{user: other, room: "ops", callerRole: bus.Reader, wasEverMember: true}},
		{"former member", principal{me, bus.Member}, target{user: other, room: "ops", wasEverMember: true}},
		{"stranger", principal{me, bus.Member}, target{user: other, room: "ops"}},
		{"self", principal{me, bus.Member}, target{user: me, room: "ops", callerRole: bus.Reader, wasEverMember: true}},
	}
	for act, row := range mayTable {
		column := 0
		for _, want := range row {
			if want == ' ' {
				continue
			}
			c := callers[column]
			column++
			err := checkPermission(c.subject, act, c.target)
			if got := bus.CodeOf(err); got != map[rune]bus.Code{'y': "", 'f': bus.Forbidden, 'n': bus.NotFound}[want] {
				t.Errorf("%s as %s: %v, want %c", act, c.name, err, want)
			}
		}
		if column != len(callers) {
			t.Errorf("%s has %d columns", act, column)
		}
	}
	// A former member may repeat the leaving. Others get the response for an unknown room.
	for past, want := range map[bool]bus.Code{true: "", false: bus.NotFound} {
		if err := checkPermission(principal{me, bus.Member}, audit.MemberRemove,
			target{user: me, room: "ops", wasEverMember: past}); bus.CodeOf(err) != want {
			t.Errorf("leaving, past %v: %v", past, err)
		}
	}
	// Admins see every room in lists, so the response need not hide that the room exists.
	for role, says := range map[bus.Role]string{bus.Admin: "you are not a member of room ops", bus.Member: "no room ops"} {
		if err := checkPermission(principal{me, role}, roomMessages,
			target{room: "ops", roomExists: true}); bus.CodeOf(err) != bus.NotFound || !strings.HasPrefix(err.Error(), says) {
			t.Errorf("%s reads a room that is not theirs: %v", role, err)
		}
	}
	// An unknown role in a room gives no rights, and an unknown role on the bus
	// is not admin.
	for _, s := range []principal{{me, "root"}, {me, ""}, {me, "Admin"}} {
		if err := checkPermission(s, roomShow, target{room: "ops", callerRole: "god"}); bus.CodeOf(err) != bus.NotFound {
			t.Errorf("%q: %v", s.role, err)
		}
		if err := checkPermission(s, audit.UserRevoke, target{user: other}); bus.CodeOf(err) != bus.Forbidden {
			t.Errorf("%q: %v", s.role, err)
		}
	}
	// The zero key means an unknown user, so it never equals a caller.
	if err := checkPermission(principal{me, bus.Member}, audit.UserRotate, target{}); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("rotate nobody: %v", err)
	}
}

// An auditor may do what a member may, and of what only an admin may do, exactly these reads.
func TestMayAuditor(t *testing.T) {
	reads := []action{
		userList, userAccess, loginList, connectionList, inviteList, roomListAll, roomShow, memberList, hookList, forwardList,
		roomAudit, auditList, auditVerify, clusterShow, ssoShow, queueSettings, issuerList, planPreview,
	}
	me, other := bus.UserKey{1}, bus.UserKey{2}
	for act := range mayTable {
		for _, to := range []target{
			{user: other, room: "ops", roomExists: true},
			{user: other, room: "ops", roomExists: true, wasEverMember: true},
			{user: me, room: "ops", roomExists: true, wasEverMember: true, callerRole: bus.Reader},
			{user: other, room: "ops", roomExists: true, wasEverMember: true, callerRole: bus.Owner},
			{user: other, room: "ops", roomExists: true, wasEverMember: true, callerRole: bus.Writer, topicLimits: &bus.TopicPermissions{}},
		} {
			want := slices.Contains(reads, act) || checkPermission(principal{me, bus.Member}, act, to) == nil
			if err := checkPermission(principal{me, bus.Auditor}, act, to); (err == nil) != want {
				t.Errorf("%s of an auditor who is %q in the room: %v", act, to.callerRole, err)
			}
		}
	}
}
