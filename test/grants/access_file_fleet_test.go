package grants

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const fleetAccessFile = `version: 3
users:
  admin: {role: admin}
  ci: {role: admin}
  ann: {}
rooms:
  builds:
    durable: true
    retention: {jobs: true}
    members:
      ann: {role: owner}
    queues:
      resize: {max_deliver: 3}
invites:
  - handles: web-*
    uses: 5
    rooms:
      builds: {role: writer, subscribe: ['cmd.{handle}.>']}
`

// fileCI is a CI job: an admin who is in no room, with an access file.
type fileCI struct {
	fileWorld
	ci, ann *team.Person
}

// run applies fleetAccessFile after replacing pairs of texts in it.
func (c fileCI) run(t *testing.T, code int, words, flags string, edits ...string) cluster.Result {
	t.Helper()
	file := writeAccessFile(t, strings.NewReplacer(edits...).Replace(fleetAccessFile))
	return c.want(t, code, words, append([]string{"apply", file, "--identity", c.ci.SeedFile(t)}, strings.Fields(flags)...)...)
}

// A CI job that is in no room keeps queues and reusable invites as a file says, and prints no token.
func TestAccessFileWithQueuesAndInvites(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := fileCI{fileWorld: newFileWorld(t, cluster.Options{Accounts: []string{"shop"}})}
	w.ci = w.RegisterViaAPI(t, "ci", bus.Admin)
	w.ann = w.AddUser("ann")
	w.run(t, 1, "access.yaml:20: the cluster has no account shpo, did you mean shop?", "--yes", "    uses: 5\n", "    uses: 5\n\n\n\n    accounts: {shpo: full}\n")
	w.want(t, 1, "", "room", "show", "builds")
	first := w.run(t, 0, "+ create the reusable invite for web-*  [widens access]\n    up to 5 hosts\n    room builds: writer, subscribe cmd.{handle}.>", "--yes")
	if output := first.Stdout + first.Stderr; strings.Contains(output, "ubi_") || !strings.Contains(output, "unibusctl invite renew") {
		t.Fatalf("the log of the job:\n%s", output)
	}
	w.run(t, 0, "nothing to change: the state matches the file", "--check --prune")
	w.run(t, 0, "--prune would:\n* suspend admin\n", "--check", "  admin: {role: admin}\n", "")
	auditor := w
	auditor.ci = w.RegisterViaAPI(t, "audrey", bus.Auditor)
	auditor.run(t, 1, "+ change queue resize of room builds", "--check", "max_deliver: 3", "max_deliver: 4")
	auditor.run(t, 1, "only an admin", "--yes", "max_deliver: 3", "max_deliver: 4")
	w.must(t, "user", "revoke", "audrey", "--yes")
	t.Run("queues", w.checkQueues)
	t.Run("invites", w.checkInvites)
}

func (c fileCI) checkQueues(t *testing.T) {
	const entry = "      resize: {max_deliver: 3}\n"
	room := c.OpenRoom(t, c.ann, "builds")
	queue, err := room.CreateQueue(t.Context(), sdk.QueueConfig{Name: "resize", MaxDeliver: 3}) // it fails for other settings
	if err != nil {
		t.Fatal(err)
	}
	for _, job := range []string{"first", "second"} {
		if _, err := room.Publish(t.Context(), "resize", []byte(job)); err != nil {
			t.Fatal(err)
		}
	}
	job, err := queue.Next(t.Context())
	if err != nil || job.Ack(t.Context()) != nil {
		t.Fatal(err)
	}
	c.run(t, 0, "max_deliver 4 instead of 3", "--yes", entry, "      resize: {max_deliver: 4}\n      later: {topics: [resize], from: now}\n")
	cluster.WaitFor(t, time.Minute, "the queues keep their positions", func() error {
		all, err := room.Queues(t.Context())
		if err == nil && (len(all) != 2 || all[0].Waiting != 0 || all[1].Waiting != 1 || all[1].MaxDeliver != 4) {
			text, _ := json.Marshal(all)
			return errors.New(string(text))
		}
		return err
	})
	js, err := jetstream.NewWithAPIPrefix(c.ConnectNATS(t, 1, c.ann), protocol.JetStreamPrefix(c.ann.Key()))
	if err == nil {
		_, err = js.CreateConsumer(t.Context(), protocol.RoomStream("builds"), jetstream.ConsumerConfig{
			Durable: "shared-own", FilterSubjects: []string{"store.builds.*.own"}, BackOff: []time.Duration{time.Second, time.Minute},
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	c.want(t, 0, "queue own of room builds is not in the file", "access", "export")
	c.want(t, 0, "--direct does not reach queues", "--direct", "access", "export")
	older := strings.NewReplacer("version: 3", "version: 2", "{role: owner}", "owner").Replace(fleetAccessFile)
	older, _, _ = strings.Cut(older, "    queues:")
	c.want(t, 0, "nothing to change", "apply", writeAccessFile(t, older), "--yes", "--prune", "--prune-queues", "--prune-invites")

	c.run(t, 1, "queue resize of room builds has unfinished jobs", "--yes --prune", entry, "")
	c.API(1, c.ci).Want(t, http.StatusConflict, "DELETE", "/v1/rooms/builds/queue-settings/resize", nil)
	c.run(t, 0, "- delete queue later of room builds", "--yes --prune")
	c.run(t, 0, "- delete queue resize of room builds", "--yes --prune --prune-queues", entry, "")
	cluster.WaitFor(t, time.Minute, "only the queue of the other client is left", func() error {
		all, err := room.Queues(t.Context())
		if err == nil && (len(all) != 1 || all[0].Name != "own") {
			return errors.New("there are others")
		}
		return err
	})
	c.run(t, 0, "+ create queue resize", "--yes")
	c.waitForAudit(t, "queue resize, forced", "--action", "queue.delete")
}

func (c fileCI) checkInvites(t *testing.T) {
	secrets := filepath.Join(t.TempDir(), "secrets")
	narrower := []string{"cmd.{handle}.>", "cmd.{handle}.ping", "  ann: {}\n", "  ann: {}\n  zoe: {}\n", "    queues:\n", "    hooks: {cron: {}}\n    queues:\n"}
	r := c.run(t, 0, "- withdraw the reusable invite for web-*", "--yes --json=false --secrets-out "+secrets, narrower...)
	stored, err := os.ReadFile(secrets)
	if output := r.Stdout + r.Stderr; err != nil || strings.Contains(output, "ubi_") || strings.Contains(output, "ubh_") ||
		strings.Count(string(stored), "\n") != 3 || !strings.Contains(string(stored), "ubh_") {
		t.Fatalf("%v\n%s", err, output)
	}
	var line struct{ Invite bus.InviteCreated }
	for text := range strings.Lines(string(stored)) {
		if err := json.Unmarshal([]byte(text), &line); err != nil {
			t.Fatal(err)
		}
	}
	host := c.enrol(t, line.Invite, "web-1")
	c.run(t, 0, "the state matches the file", "--check --prune", narrower...)
	c.run(t, 1, "--prune-invites", "--yes")
	c.enrol(t, line.Invite, "web-2")

	// After an invite is withdrawn by hand, apply gives the same invite a new token.
	c.must(t, "invite", "withdraw", line.Invite.ID, "--yes")
	c.run(t, 0, "ubi_"+line.Invite.ID, "--yes --secrets-out -", narrower...)
	if _, err := c.SDK(t, team.NewPerson(t, "thief")).Enroll(t.Context(), line.Invite.Token, ""); bus.CodeOf(err) != bus.Unauthenticated {
		t.Errorf("the withdrawn token: %v", err)
	}

	rotated := team.NewPerson(t, "ci")
	c.must(t, "user", "rotate", "ci", rotated.Key().NKey(), "--yes")
	c.ci = rotated
	c.WaitForLogin(rotated, 1, 2, 3)
	c.run(t, 0, "for a new token: unibusctl invite renew "+line.Invite.ID, "--yes --secrets-out "+secrets, narrower...)
	c.run(t, 0, "--revoke-users", "--yes --prune-invites")
	c.In(t).WantLoginResult(team.LoginAccepted, host)

	c.must(t, "user", "revoke", "ann", "--yes")
	c.run(t, 1, "access.yaml:5: ann is revoked permanently; to record that, write ann: {status: revoked}", "--check")
	c.run(t, 0, "nothing to change", "--check", "ann: {}", "ann: {status: revoked}")
}
