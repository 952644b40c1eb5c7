package callout

import (
	"slices"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
)

// connectAsBackup returns the session that the client gets with keys if it names account, or nil if it is refused.
func connectAsBackup(t *testing.T, g *serviceFixture, keys BackupKeys, account string) *jwt.UserClaims {
	t.Helper()
	g.service.cfg.BackupKeys = keys
	request := g.requestParts(t)
	request.natsClaim("connect_opts")["auth_token"] = account
	g.handleAndWait(t, g.newJob(request.message(t)))
	if len(g.replies) != 1 {
		t.Fatalf("%d responses; log:\n%s", len(g.replies), g.log)
	}
	token, err := g.serverCurve.Open(g.replies[0], g.curve.pub)
	must(t, err)
	response, err := jwt.DecodeAuthorizationResponseClaims(string(token))
	must(t, err)
	if response.Error != "" {
		return nil
	}
	session, err := jwt.DecodeUserClaims(response.Jwt)
	must(t, err)
	return session
}

type notedEntries []bus.AuditEntry

func (n *notedEntries) RecordAsync(e bus.AuditEntry) { *n = append(*n, e) }

func TestBackupKeyHasOnlyItsRights(t *testing.T) {
	snapshot := []string{
		"$JS.API.INFO", "$JS.API.STREAM.LIST", "$JS.API.STREAM.INFO.*", "$JS.API.CONSUMER.LIST.*", "$JS.API.STREAM.SNAPSHOT.*",
		"$JS.SNAPSHOT.ACK.>", "$JS.API.STREAM.MSG.GET.*", "$JS.API.STREAM.LEADER.STEPDOWN.*", "$JS.API.CONSUMER.LEADER.STEPDOWN.*.*",
		"$JS.*.API.STREAM.LIST", "$JS.*.API.STREAM.MSG.GET.*",
	}
	restore := slices.Concat(snapshot, []string{
		"$JS.API.STREAM.RESTORE.*", "$JS.SNAPSHOT.RESTORE.*.*", "$JS.API.STREAM.DELETE.*",
		"$JS.API.CONSUMER.CREATE.*", "$JS.API.CONSUMER.DELETE.*.*", "$JS.FC.>", "$JS.API.STREAM.UPDATE.*", "$JS.API.CONSUMER.PAUSE.*.*",
		"$JS.API.CONSUMER.CREATE.*.*",
	})
	client := []string{newKeyFixture(t).client.pub}
	other := []string{newTestKeyPair(t, nkeys.PrefixByteUser, 9).pub}
	for detail, c := range map[string]struct {
		keys               BackupKeys
		publish, subscribe []string
	}{
		"backup, account shop":  {BackupKeys{Snapshot: client, Restore: other}, snapshot, []string{"_INBOX.unibus-backup.>"}},
		"restore, account shop": {BackupKeys{Snapshot: other, Restore: client}, restore, []string{"_INBOX.unibus-backup.>", "_INBOX_unibus.check.>"}},
	} {
		g := newServiceFixture(t)
		var audit notedEntries
		g.service.cfg.Audit = &audit
		session := connectAsBackup(t, g, c.keys, "APP_shop")
		if session == nil || session.Audience != "APP_shop" || session.Name != g.client.pub || session.Expires != testTime.Unix()+7*24*3600 {
			t.Fatalf("%s: %v", detail, session)
		}
		if !slices.Equal(session.Pub.Allow, c.publish) || !slices.Equal(session.Sub.Allow, c.subscribe) || session.Resp != nil {
			t.Errorf("%s may %+v", detail, session.Permissions)
		}
		if len(audit) != 1 || audit[0].Actor != g.client.pub || audit[0].Result != "allow" || audit[0].Detail != detail {
			t.Errorf("%s is audited as %+v", detail, audit)
		}
	}
}

// The fixture's client is also a user with a room, which a backup key must not get either.
func TestBackupKeyEntersOnlyApplicationAccounts(t *testing.T) {
	for _, account := range []string{"", "SYS", "CTRL", "AUTH", "BUS", "WAIT", "shop", "APP_", `APP_a","aud":"SYS`} {
		g := newServiceFixture(t)
		if session := connectAsBackup(t, g, BackupKeys{Restore: []string{g.client.pub}}, account); session != nil {
			t.Errorf("with %q it enters %s", account, session.Audience)
		}
	}
}

func TestBackupKeyMustBeProven(t *testing.T) {
	g := newServiceFixture(t)
	g.service.cfg.BackupKeys = BackupKeys{Restore: []string{g.client.pub}}
	request := g.requestParts(t)
	request.natsClaim("connect_opts")["auth_token"] = "APP_shop"
	request.natsClaim("connect_opts")["sig"] = g.sign(t, g.session, clientNonce)
	g.handleAndWait(t, g.newJob(request.message(t)))
	g.wantCounted(t, "deny", "signature")

	g = newServiceFixture(t)
	g.barrier = func() error { return nil }
	if session := connectAsBackup(t, g, BackupKeys{Restore: []string{g.session.pub}}, "APP_shop"); session != nil {
		t.Errorf("another key gets %+v", session.Permissions)
	}
}
