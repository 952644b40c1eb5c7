package programs

import (
	"encoding/json"
	"fmt"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// What one nats CLI sends or stores through n1 with a token, another one gets through n2 with an nkey.
func TestNATSCLI(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	cluster.NatsCLI(t) // compiled before a cluster waits for it
	shared := startAccount(t)
	for _, c := range []struct {
		name  string
		check func(a *account, sender, receiver program)
	}{
		{"kv", checkKV},
		{"object", checkObject},
		{"stream", checkStream},
		{"service", checkService},
		{"bench", checkCoreBench},
		{"bench js", checkJetStreamBench},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := shared.in(t)
			c.check(a, natsCLI(t, a.tokenLogin(1)), natsCLI(t, a.nkeyLogin(2)))
		})
	}
	shared.checkNoAlertsThroughRestarts()
}

// The bucket has the CLI's defaults: one replica, and no size.
func checkKV(_ *account, sender, receiver program) {
	sender.run("kv", "add", "settings")
	sender.run("kv", "put", "settings", "colour", "green")
	receiver.want("green", "kv", "get", "settings", "colour", "--raw")
	watch := receiver.start("kv", "watch", "settings")
	watch.waitForOutput("colour: green")
	sender.run("kv", "update", "settings", "colour", "blue", "1")
	watch.waitForOutput("colour: blue")
}

func checkObject(a *account, sender, receiver program) {
	content, file := randomFile(a.t, 5<<20) // more than one message can hold
	sender.run("object", "add", "files")
	sender.run("object", "put", "files", file, "--name", "large", "--no-progress")
	wantObject(receiver, "files", "large", content)
}

func checkStream(_ *account, sender, receiver program) {
	sender.run("stream", "add", "ORDERS", "--subjects", "orders.>", "--replicas", "3", "--defaults")
	receiver.run("consumer", "add", "ORDERS", "billing", "--pull", "--defaults")
	sender.run("publish", "--jetstream", "orders.new", "order {{Count}}", "--count", "2")
	receiver.want("order 1", "consumer", "next", "ORDERS", "billing", "--raw")
	receiver.want("order 2", "consumer", "next", "ORDERS", "billing", "--raw")
}

func checkService(a *account, sender, receiver program) {
	receiver.start("service", "serve", "demo")
	for _, subject := range []string{"$SRV.STATS.demo", "demo.echo"} {
		a.waitForSubscription(1, subject)
	}
	sender.want("hello", "request", "demo.echo", "hello", "--raw")
	cluster.WaitFor(a.t, waitTimeout, "the service to count the request", func() error {
		var instances []struct {
			Endpoints []struct {
				Requests int `json:"num_requests"`
			}
		}
		out := sender.with("NATS_TIMEOUT=2s").run("service", "stats", "demo", "--json")
		if err := json.Unmarshal([]byte(out), &instances); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		if len(instances) != 1 || len(instances[0].Endpoints) != 1 || instances[0].Endpoints[0].Requests != 1 {
			return fmt.Errorf("its statistics are %s", out)
		}
		return nil
	})
}

// The subscriber ends only when it has every message.
func checkCoreBench(a *account, sender, receiver program) {
	subscriber := receiver.start("bench", "sub", "load", "--msgs", "50000", "--no-progress")
	a.waitForSubscription(1, "load")
	sender.run("bench", "pub", "load", "--msgs", "50000", "--no-progress")
	subscriber.wait()
}

func checkJetStreamBench(a *account, sender, receiver program) {
	sender.run("bench", "js", "pub", "async", "stored", "--create", "--replicas", "3", "--maxbytes", "10MB", "--msgs", "5000", "--no-progress")
	stream, err := a.jetStream().Stream(a.t.Context(), "benchstream")
	a.must(err)
	if stored := stream.CachedInfo().State.Msgs; stored != 5000 {
		a.t.Errorf("the stream has %d messages, want 5000", stored)
	}
	receiver.run("bench", "js", "consume", "--msgs", "5000", "--no-progress")
}
