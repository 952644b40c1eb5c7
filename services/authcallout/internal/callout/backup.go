package callout

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/nats-io/jwt/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/account/sites"
	"unibus.internal/internal/backup/backuplogin"
	"unibus.internal/internal/control/natsperm"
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

		// To fetch the keys of a bucket that are written during a snapshot, which lacks them.
		"$JS.API.STREAM.MSG.GET.*",

		// To move a stream's leadership off a corrupt replica, because readers and new replicas copy from the leader.
		"$JS.API.STREAM.LEADER.STEPDOWN.*",

		// To move a consumer's leadership too, because it would skip the messages that its leader's replica lacks.
		"$JS.API.CONSUMER.LEADER.STEPDOWN.*.*",

		// To ask remote sites (leaf nodes) about their streams, which restores and the nodes compare with the cluster's.
		sites.ListPermission, sites.GetPermission,
	}
	subscribe := []string{natsperm.BackupInboxPrefix + ".>"}
	reason := "backup"

	if slices.Contains(keys.Restore, identity.User.NKey()) {
		reason = "restore"

		// To restore a stream, and to delete the empty stream that an interrupted restore leaves behind.
		publish = append(publish, "$JS.API.STREAM.RESTORE.*", "$JS.SNAPSHOT.RESTORE.*.*", "$JS.API.STREAM.DELETE.*")

		// To compare a stream's replicas. That takes ephemeral consumers, because only they can read a follower's
		// replica.
		publish = append(publish, "$JS.API.CONSUMER.CREATE.*", "$JS.API.CONSUMER.DELETE.*.*", "$JS.FC.>")
		subscribe = append(subscribe, protocol.CheckInboxPrefix+".>")

		// A stream may hold messages that its present settings would reject. So a restore stores the messages first,
		// and applies those settings afterwards.
		publish = append(publish, "$JS.API.STREAM.UPDATE.*", "$JS.API.CONSUMER.PAUSE.*.*")

		// To update consumers, which uses the CREATE subject. A restore sets their real inactive_threshold last, so
		// that none expires while it runs.
		publish = append(publish, "$JS.API.CONSUMER.CREATE.*.*")
	}

	permissions := jwt.Permissions{Pub: jwt.Permission{Allow: publish}, Sub: jwt.Permission{Allow: subscribe}}
	return backupLogin{account.NATSAccount(), permissions}, outcome{allow: true, reason: reason}
}

// replyToBackup decides and answers the login of a client that has authenticated with a backup key.
func (s *Service) replyToBackup(job authJob, authReq *authRequest, identity Request) {
	login, result := decideBackup(s.cfg.BackupKeys, identity)
	if !result.allow {
		s.deny(job, authReq, result, nil /* userAccess: a backup key has no user */)
		return
	}
	s.admitWithoutUser(job, authReq, identity, login, result)
}

// admitWithoutUser admits a client whose key belongs to no user, and records result unless that fails.
func (s *Service) admitWithoutUser(job authJob, authReq *authRequest, identity Request, login backupLogin, result outcome) {
	// Sign and send the approval. If either step fails, the client gets no answer, and the outcome names the failed
	// step.
	response, err := s.minter.admitBackup(authReq, identity, login)
	if err != nil {
		result = noResponseOutcome("mint", err)
	} else if err := job.respond(response); err != nil {
		result = noResponseOutcome("reply", err)
	}
	s.recordOutcome(job, authReq, result, nil /* userAccess */)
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
