package grants

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A colleague gets read-only access with one invite, and can then inspect streams and read stored messages. No ordinary call of
// a read-only user changes a stream or consumer.
func TestReadOnlyAccess(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{Accounts: []string{"shop"}, Long: true})}
	w.WriteAdminSeed(w.Admin)
	w.Want(0, "account grant shop "+w.Admin.Name)
	owner, err := jetstream.New(enterShop(w, w.Admin), jetstream.WithDefaultTimeout(time.Minute))
	team.NoError(t, err)
	fillShop(w, owner)
	before := describeShop(w, owner)
	for _, c := range []struct {
		name  string
		check func(team.GrantWorld, jetstream.JetStream)
	}{
		{"invited colleague", checkInvitedReader},
		{"Go client", checkReadOnlyCalls},
		{"live messages", checkReadOnlySubscriber},
		{"flags and files", checkGrantingReadOnly},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := team.GrantWorld{World: w.In(t), T: t}
			c.check(w, owner)
			if after := describeShop(w, owner); after != before {
				t.Errorf("the account has changed from\n%s\nto\n%s", before, after)
			}
		})
	}
	t.Run("further presets", func(t *testing.T) { checkReaderOfBuckets(team.GrantWorld{World: w.In(t), T: t}) })
}

// fillShop stores a message on each sample subject, in a stream with interest retention, and in an object store.
func fillShop(w team.GrantWorld, owner jetstream.JetStream) {
	resetStreams(w, owner)
	w.MustSetUp("more streams", func(ctx context.Context) error {
		_, streamErr := owner.CreateStream(ctx, jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events"}, Retention: jetstream.InterestPolicy})
		_, consumerErr := owner.CreateConsumer(ctx, "EVENTS", jetstream.ConsumerConfig{Durable: "audit"})
		store, err := owner.CreateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: "files"})
		if err == nil {
			_, err = store.PutString(ctx, "note", "text")
		}
		return errors.Join(streamErr, consumerErr, err)
	})
	for _, s := range append(slices.Clone(samples), sample{subject: "events", stored: map[string]string{"EVENTS": "events"}}) {
		if s.stored != nil {
			_, err := owner.Publish(w.T.Context(), s.subject, []byte(s.subject))
			team.NoError(w.T, err)
			probe{GrantWorld: w, owner: owner}.waitForStored(s, true)
		}
	}
}

// describeShop returns the settings and state of every stream and consumer.
func describeShop(w team.GrantWorld, owner jetstream.JetStream) string {
	var lines []string
	add := func(values ...any) {
		line, err := json.Marshal(values)
		team.NoError(w.T, err)
		lines = append(lines, string(line))
	}
	ctx := w.T.Context()
	streams := owner.ListStreams(ctx)
	for s := range streams.Info() {
		add(s.Config, s.State)
		stream, err := owner.Stream(ctx, s.Config.Name)
		team.NoError(w.T, err)
		consumers := stream.ListConsumers(ctx)
		for c := range consumers.Info() {
			add(c.Stream, c.Config, c.Delivered, c.AckFloor, c.NumAckPending, c.NumPending, c.NumWaiting, c.Paused, c.PushBound)
		}
		team.NoError(w.T, consumers.Err())
	}
	team.NoError(w.T, streams.Err())
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// joinAsReader runs the commands of an admin and of a new colleague. It returns the colleague and their nats CLI.
func joinAsReader(w team.GrantWorld, name, moreFlags string) (*team.Newcomer, *team.NATSCLI) {
	w.T.Helper()
	command := strings.Fields(w.Want(0, "invite create "+name+" --account shop --read-only "+moreFlags, "separate account", "_INBOX."+name))
	colleague := &team.Newcomer{World: w.World, Home: w.T.TempDir(), Line: command[1:]}
	colleague.Join(w.T, 0, "nats --context unibus-shop") // the returned CLI relies on that being the default context
	cli := team.NewNATSCLI(w.World)
	cli.Config["XDG_CONFIG_HOME"] = filepath.Join(colleague.Home, ".config")
	return colleague, cli
}

// wantOutputs runs commands of the nats CLI, each of which must succeed and print a text.
func wantOutputs(w team.GrantWorld, cli *team.NATSCLI, outputs map[string]string) {
	w.T.Helper()
	for command, want := range outputs {
		r := cli.Run(strings.Fields("--timeout 30s " + command)...)
		if output := r.Stdout + r.Stderr; r.Code != 0 || !strings.Contains(output, want) || strings.Contains(output, "Violation") {
			w.T.Errorf("nats %s doesn't print %q: %+v", command, want, r)
		}
	}
}

// wantViolation runs a command of the nats CLI until it reports that the server has rejected a request. Some would wait much longer.
func wantViolation(w team.GrantWorld, cli *team.NATSCLI, command string) {
	w.T.Helper()
	ctx, cancel := context.WithTimeout(w.T.Context(), time.Minute)
	defer cancel()
	cmd := cli.Command(ctx, strings.Fields("--timeout 30s "+command)...)
	output, err := cmd.StdoutPipe()
	team.NoError(w.T, err)
	cmd.Stderr = cmd.Stdout
	team.NoError(w.T, cmd.Start())
	defer func() { cancel(); _ = cmd.Wait() }()
	var printed []string
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if strings.Contains(strings.ToLower(lines.Text()), "permissions violation") {
			return
		}
		printed = append(printed, lines.Text())
	}
	w.T.Errorf("nats %s isn't rejected: %q", command, printed)
}

func checkInvitedReader(w team.GrantWorld, _ jetstream.JetStream) {
	w.Want(1, "invite create carol --account shpo", "shpo")
	carol, cli := joinAsReader(w, "carol", "")
	wantOutputs(w, cli, map[string]string{
		"stream ls": "ORDERS", "stream info JOBS": "WorkQueue", "stream report": "PAY", "stream subjects PAY": "pay.bonus",
		"stream get JOBS 1": "jobs.a", "stream get EVENTS 1": "events", "stream get PAY --last-for pay.bonus": "pay.bonus",
		"consumer ls PAY": "export", "consumer info JOBS worker": "jobs.a", "consumer report PAY": "push",
		"kv ls": "carts", "kv info carts": "KV_carts", "kv get carts ann": "$KV.carts.ann", "object ls": "files", "object info files note": "note",
		"sub --stream ORDERS --direct --all --count 2": "orders.eu.card",
	})
	for _, command := range []string{
		"sub --stream ORDERS --all --count 1", "kv ls carts", "kv history carts ann", "object ls files", "consumer next JOBS worker",
		"object get files note --output " + filepath.Join(w.T.TempDir(), "note"),
		"pub orders.new text", "kv put carts ann text", "stream purge ORDERS --force", "stream rm ORDERS --force", "consumer rm JOBS worker --force",
	} {
		wantViolation(w, cli, command)
	}
	cluster.WaitFor(w.T, time.Minute, "the statistics", func() error {
		if r := w.CLIEnvironment(carol.Env(""), nil, "consumer", "list", "--account", "shop"); !strings.Contains(r.Stdout, "audit") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	carol.Run(w.T, 0, "ORDERS", "stream", "list")
	carol.Run(w.T, 0, "worker", "stream", "show", "shop/JOBS")
	carol.Run(w.T, 0, "jobs.a", "consumer", "show", "shop/JOBS", "worker")

	w.Want(0, "account revoke shop carol --yes")
	carol.Join(w.T, 0, "an admin must run")
	carol.Run(w.T, 1, "no grant", "account", "context", "shop")
}

func checkReadOnlyCalls(w team.GrantWorld, _ jetstream.JetStream) {
	reader := grantNew(w, "reader", "--read-only")
	nc := enterShop(w, reader)
	defer nc.Close()
	nc.Opts.InboxPrefix = "_INBOX.reader"
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	team.NoError(w.T, err)
	for _, name := range []string{"ORDERS", "JOBS", "EVENTS"} { // one for each retention policy
		stream, err := js.Stream(w.T.Context(), name)
		team.NoError(w.T, err)
		_, err = stream.GetMsg(w.T.Context(), 1)
		team.NoError(w.T, err)
		consumer := <-stream.ListConsumers(w.T.Context()).Info()
		existing, err := stream.Consumer(w.T.Context(), consumer.Name)
		team.NoError(w.T, err)
		consumer.Config.Description = "changed"
		config := stream.CachedInfo().Config
		config.MaxMsgs = 1
		for call, try := range map[string]func(context.Context) error{
			"Publish":      func(ctx context.Context) error { return errorOf(js.Publish(ctx, config.Subjects[0], nil)) },
			"UpdateStream": func(ctx context.Context) error { return errorOf(js.UpdateStream(ctx, config)) },
			"DeleteMsg":    func(ctx context.Context) error { return stream.DeleteMsg(ctx, 1) },
			"Purge":        func(ctx context.Context) error { return stream.Purge(ctx) },
			"DeleteStream": func(ctx context.Context) error { return js.DeleteStream(ctx, name) },
			"CreateConsumer": func(ctx context.Context) error {
				return errorOf(stream.CreateConsumer(ctx, jetstream.ConsumerConfig{}))
			},
			"UpdateConsumer": func(ctx context.Context) error { return errorOf(stream.UpdateConsumer(ctx, consumer.Config)) },
			"DeleteConsumer": func(ctx context.Context) error { return stream.DeleteConsumer(ctx, consumer.Name) },
			"PauseConsumer": func(ctx context.Context) error {
				return errorOf(stream.PauseConsumer(ctx, consumer.Name, time.Now().Add(time.Hour)))
			},
			"OrderedConsumer": func(ctx context.Context) error {
				return errorOf(stream.OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{}))
			},
			"Fetch": func(context.Context) error { return errorOf(existing.FetchNoWait(1)) },
		} {
			ctx, cancel := context.WithTimeout(w.T.Context(), 200*time.Millisecond) // the server doesn't reply to a rejected request
			if (probe{GrantWorld: w, user: nc}).isAccepted(func() error { _ = try(ctx); return nil }) {
				w.T.Errorf("the server accepts %s on %s", call, name)
			}
			cancel()
		}
	}
	for _, subject := range []string{"deliver.bonus", "orders.new", "_INBOX.>", ">"} { // the first would drain a push consumer
		if (probe{GrantWorld: w, user: nc}).subscribe(subject) != nil {
			w.T.Errorf("the server accepts a subscription to %s", subject)
		}
	}
}

func errorOf[T any](_ T, err error) error { return err }

func checkReadOnlySubscriber(w team.GrantWorld, owner jetstream.JetStream) {
	p := probe{GrantWorld: w, user: enterShop(w, grantNew(w, "listener", "--read-only", "--allow-subscribe", "chat.>"))}
	defer p.user.Close()
	if p.isAccepted(func() error { return errorOf(p.user.QueueSubscribeSync("chat.hi", "workers")) }) {
		w.T.Error("a read-only user can join a queue group")
	}
	sub := p.subscribe("chat.>")
	if sub == nil {
		w.T.Fatal("the subscription is rejected")
	}
	team.NoError(w.T, owner.Conn().PublishMsg(&nats.Msg{Subject: "chat.hi"}))
	p.await(sub, "a live message")
}

func checkGrantingReadOnly(w team.GrantWorld, _ jetstream.JetStream) {
	writer := grantNew(w, "writer", "--allow-publish", "orders.>", "--preset", "consume:JOBS/worker")
	w.Want(0, "account grant shop writer --full --read-only", "read-only, private inbox _INBOX.writer", "can read all streams")
	w.WaitForRights(team.KeyOfPerson(writer), "")
	w.Want(2, "account grant shop writer --read-only --subscribe-only", "can't be combined")
	w.Want(2, "account grant shop writer --read-only --allow-publish orders.>", "can't be combined")
	w.Want(0, "token create dashboard --account shop --read-only")
	w.Want(0, "acl can-i dashboard read --stream JOBS", "yes")
	w.Want(1, "acl can-i dashboard delete --stream JOBS", "no")

	w.Want(0, "invite create dave --account shop --read-only")
	exported := w.Want(0, "access export", "writer: read-only", "dashboard: read-only", "dave: read-only")
	w.Want(0, "apply --check --prune "+w.WriteFile(exported))
	w.Want(0, "apply --yes --secrets-out=- "+w.WriteFile(strings.ReplaceAll(exported, "dave:", "erin:")), "account shop: read-only")
	w.Want(0, "access export", "erin: read-only")
}

func checkReaderOfBuckets(w team.GrantWorld) {
	_, cli := joinAsReader(w, "frank", "--preset read-bucket:carts --preset read-objects:files")
	wantOutputs(w, cli, map[string]string{
		"kv ls carts": "bob", "kv history carts ann": "PUT", "object ls files": "note", "stream get JOBS 1": "jobs.a",
		"object get files note --no-progress --output " + filepath.Join(w.T.TempDir(), "note"): "Wrote",
	})
}
