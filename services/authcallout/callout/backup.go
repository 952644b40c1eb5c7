package callout

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/nats-io/jwt/v2"

	"unibus.internal/bus"
	"unibus.internal/internal/backuplogin"
	"unibus.internal/internal/sites"
)

// This file admits backups and restores to application accounts. Their keys come from the configuration and belong to
// no user, so that a restore can log in to a cluster that has no users yet. No change of a record can revoke such a
// session, so its login needs no hold. An auth service that starts without the key closes its connections, like those
// of any unknown user.

// BackupKeys are the public nkeys with which unibusctl copies the streams of application accounts.
type BackupKeys struct {
	Snapshot []string // may read the streams; the nodes have such a key for their nightly backups
	Restore  []string // may also restore streams; only the operator has such a key
}

func (k BackupKeys) has(nkey string) bool {
	return slices.Contains(k.Snapshot, nkey) || slices.Contains(k.Restore, nkey)
}

// backupLogin is the account to which a backup is admitted, with its permissions.
type backupLogin struct {
	account     string // as nats-server knows it
	permissions jwt.Permissions
}

// decideBackup returns the account and permissions for a client that has authenticated with one of the backup keys. The
// client must specify an application account. Every backup key may take snapshots of its streams, and a restore key may
// also restore them.
func decideBackup(keys BackupKeys, identity Request) (backupLogin, outcome) {
	account, err := bus.ParseAppAccount(string(identity.account))
	if err != nil {
		return backupLogin{}, denyOutcome("backup_without_account")
	}

	publish := []string{
		"$JS.API.INFO", "$JS.API.STREAM.LIST", "$JS.API.STREAM.INFO.*", "$JS.API.CONSUMER.LIST.*",
		"$JS.API.STREAM.SNAPSHOT.*", "$JS.SNAPSHOT.ACK.>",
		"$JS.API.STREAM.MSG.GET.*",                // a snapshot lacks the keys of a bucket that are written meanwhile
		"$JS.API.STREAM.LEADER.STEPDOWN.*",        // readers and new replicas copy from the leader, so a corrupt replica must not lead
		"$JS.API.CONSUMER.LEADER.STEPDOWN.*.*",    // a consumer skips the messages that its leader lacks
		sites.ListPermission, sites.GetPermission, // restores and the nodes compare remote sites' streams with the cluster's
	}
	subscribe := []string{bus.BackupInboxPrefix + ".>"}
	reason := "backup"

	if slices.Contains(keys.Restore, identity.User.NKey()) {
		reason = "restore"
		// An interrupted restore leaves an empty stream, which must be deleted before the next attempt.
		publish = append(publish, "$JS.API.STREAM.RESTORE.*", "$JS.SNAPSHOT.RESTORE.*.*", "$JS.API.STREAM.DELETE.*")
		// Only an ephemeral consumer can read a follower's replica, which a comparison of the replicas needs.
		publish = append(publish, "$JS.API.CONSUMER.CREATE.*", "$JS.API.CONSUMER.DELETE.*.*", "$JS.FC.>")
		subscribe = append(subscribe, bus.CheckInboxPrefix+".>")
		// A stream may hold messages that its present settings would reject. So a restore stores the messages first,
		// and applies those settings afterwards.
		publish = append(publish, "$JS.API.STREAM.UPDATE.*", "$JS.API.CONSUMER.PAUSE.*.*")
		// Consumers get their own inactive_threshold last, so that none expires during a restore.
		publish = append(publish, "$JS.API.CONSUMER.CREATE.*.*")
	}

	permissions := jwt.Permissions{Pub: jwt.Permission{Allow: publish}, Sub: jwt.Permission{Allow: subscribe}}
	return backupLogin{account.NATSAccount(), permissions}, outcome{allow: true, reason: reason}
}

// replyToBackup decides and answers the login of a client that has authenticated with a backup key.
func (s *Service) replyToBackup(job authJob, authReq *authRequest, identity Request) {
	login, out := decideBackup(s.cfg.BackupKeys, identity)
	if !out.allow {
		s.deny(job, authReq, out, nil)
		return
	}

	response, err := s.minter.admitBackup(authReq, identity, login)
	if err != nil {
		out = noResponseOutcome("mint", err)
	} else if err := job.respond(response); err != nil {
		out = noResponseOutcome("reply", err)
	}
	s.recordOutcome(job, authReq, out, nil)
}

// admitBackup builds the encrypted response that admits a backup or restore with the account and permissions in login.
func (m *minter) admitBackup(authReq *authRequest, identity Request, login backupLogin) ([]byte, error) {
	raw, err := json.Marshal(login.permissions)
	if err != nil {
		return nil, err
	}

	// signSession takes the JWT's permissions as JSON fields without braces. Add the limits: 16 subscriptions, and none
	// on data or payload size.
	perms := fmt.Appendf(nil, `%s,"subs":16,"data":-1,"payload":-1`, raw[1:len(raw)-1])
	now := m.now()
	return m.signSession(authReq, identity, login.account, perms, now.Add(backuplogin.MaxSession).Unix(), now.Add(responseTTL))
}
