package inventory

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
)

func parseBackupLines(lines string) (BackupSettings, error) {
	inv, err := Parse("nodes.env", []byte("UNIBUS_CLUSTER=c ROUTE_NETWORK=public\nNODE_1='n1 public=10.0.0.1'\n"+lines))
	if err != nil {
		return BackupSettings{}, err
	}
	return inv.Backup, nil
}

func TestBackupSettings(t *testing.T) {
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	recipients := []string{key.Recipient().String()}
	declared := "BACKUP_RECIPIENTS=" + recipients[0] + "\n"
	const command = `put "a b/$UNIBUS_BACKUP_NAME" 100% \; # é`
	for lines, want := range map[string]BackupSettings{
		"":                              {},
		declared + "BACKUP_EVERY=never": {IsOff: true},
		declared:                        {Recipients: recipients, Every: 24 * time.Hour, At: 2 * time.Hour, Keep: 2},
		declared + "BACKUP_AT=23:30":    {Recipients: recipients, Every: 24 * time.Hour, At: 1410 * time.Minute, Keep: 2},
		declared + "BACKUP_SPREAD=yes BACKUP_PLACE=/mnt/todo-app/": {
			Recipients: recipients, Every: 24 * time.Hour, At: 2 * time.Hour, Keep: 2, IsSpread: true, Place: "/mnt/todo-app",
		},
		declared + "BACKUP_COMMAND='put exchange-messages/$UNIBUS_BACKUP_NAME'": {
			Recipients: recipients, Every: 24 * time.Hour, At: 2 * time.Hour, Keep: 2, Command: "put exchange-messages/$UNIBUS_BACKUP_NAME",
		},
		declared + "BACKUP_EVERY=7d BACKUP_AT=0:00 BACKUP_KEEP=5 BACKUP_NODES=n1 BACKUP_SECRETS='b, a'\r\nBACKUP_COMMAND='" + command + "' # why\r\n": {
			Recipients: recipients, Every: 168 * time.Hour, Keep: 5, Nodes: []string{"n1"}, Secrets: []string{"a", "b"}, Command: command,
		},
	} {
		if got, err := parseBackupLines(lines); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q gives %+v, %v", strings.TrimPrefix(lines, declared), got, err)
		}
	}
	const withCommand = "BACKUP_COMMAND='put $UNIBUS_BACKUP_NAME'\n"
	for _, c := range [][2]string{
		{withCommand, "nodes.env:3: BACKUP_COMMAND needs BACKUP_RECIPIENTS"},
		{"BACKUP_RECIPIENTS=" + key.String(), "must be public keys"},
		{"BACKUP_RECIPIENTS=,", "must be public keys"},
		{declared + "BACKUP_EVERY=7h", "must divide a day"},
		{declared + "BACKUP_EVERY=0d", "must divide a day"},
		{declared + "BACKUP_AT=24:00", "time of day"},
		{declared + "BACKUP_SPREAD=8h", "yes or no"},
		{declared + "BACKUP_PLACE=offsite/unibus", "with its colon"},
		{declared + "BACKUP_PLACE=/mnt/../etc", "mount the share below"},
		{declared + "BACKUP_PLACE=offsite:unibus", "needs BACKUP_SECRETS=rclone.conf"},
		{declared + withCommand + "BACKUP_PLACE=/mnt/b", "either"},
		{declared + "BACKUP_COMMAND='put site:CHANGE_ME/$UNIBUS_BACKUP_NAME'", "placeholder"},
		{declared + "BACKUP_KEEP=0", "from 1"},
		{declared + "BACKUP_NODES=n4", "not a node in this file"},
		{declared + "BACKUP_SECRETS=a", "needs BACKUP_COMMAND"},
		{declared + withCommand + "BACKUP_SECRETS=../ops.nk", "is not a valid file name"},
		{declared + `BACKUP_COMMAND="put $UNIBUS_BACKUP_NAME"`, "single quotes"},
		{declared + "BACKUP_COMMAND='put latest'", "would overwrite"},
		{declared + "BACKUP_COMMAND='put $UNIBUS_BACKUP_NAME\x1b[2K'", "printable"},
	} {
		_, err := parseBackupLines(c[0])
		if said := fmt.Sprint(err); !strings.Contains(said, c[1]) || strings.Contains(said, key.String()) {
			t.Errorf("not refused with %q, but: %v", c[1], err)
		}
	}
}

// A plan has a changed command or recipient in full, as a change of access.
func TestBackupChanges(t *testing.T) {
	long := strings.Repeat("x", 2000)
	before := BackupSettings{Recipients: []string{"a", "b"}, Every: 6 * time.Hour, Keep: 3, Command: "old"}
	after := BackupSettings{Recipients: []string{"b", long}, Every: 6 * time.Hour, Keep: 2, Command: long}
	want := []BackupChange{
		{"backups: every 6h from 00:00 UTC on each node, keeping 2 (was: every 6h from 00:00 UTC on each node, keeping 3)", false},
		{"backups: the next one deletes all but the newest 2 on its node", false},
		{"backups: no longer copied off the site by: old", true},
		{"backups: copied off the site by: " + long, true},
		{"backups: new ones can no longer be read by: a", true},
		{"backups: new ones can be read by: " + long, true},
	}
	if got := BackupChanges(before, after); !reflect.DeepEqual(got, want) {
		t.Errorf("the plan is %v", got)
	}
	if got := BackupChanges(before, before); got != nil {
		t.Errorf("without a change, the plan is %v", got)
	}
	if got := BackupChanges(before, BackupSettings{}); len(got) != 1 || !strings.Contains(got[0].Text, "no more") {
		t.Errorf("without the declaration, the plan is %v", got)
	}
}

// A plan, and so the audit log, has no password of a URL, but all that a shell would run.
func TestPlanHidesOnlyThePassword(t *testing.T) {
	for command, want := range map[string]string{
		"curl -T - https://ann:s3cr%2Ft@site/x": "curl -T - https://ann:***@site/x",
		"curl -T - https://ann:$(cat p)@site/x": "curl -T - https://ann:$(cat p)@site/x",
		"curl -T - https://ann:x;other;@site/x": "curl -T - https://ann:x;other;@site/x",
	} {
		changes := BackupChanges(BackupSettings{}, BackupSettings{Command: command})
		if len(changes) != 1 || !strings.HasSuffix(changes[0].Text, want) || HasURLPassword(command) != (command != want) {
			t.Errorf("%s: %v", command, changes)
		}
	}
}
