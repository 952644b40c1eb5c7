package programs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"unibus.internal/test/cluster"
)

// cliCalls run in this order. A command has worked once it has succeeded or, if it keeps running, has printed a text.
var cliCalls = []struct{ job, name, args, prints string }{
	{"publish", "publish --jetstream", "orders.new text", ""},
	{"publish", "request", "orders.new text", "ORDERS"},
	{"consume", "consumer next", "ORDERS worker", ""},
	{"consume", "consumer next --nak", "ORDERS worker", ""},
	{"consume", "consumer next --term", "ORDERS worker", ""},
	{"consume", "consumer info", "ORDERS worker", ""},
	{"consume", "consumer state", "ORDERS worker", ""},
	{"consume", "consumer ls", "ORDERS", ""},
	{"consume", "consumer report", "ORDERS", ""},
	{"consume", "stream info", "ORDERS", ""},
	{"consume", "stream ls --names", "", ""},
	{"consume", "stream ls", "", ""},
	{"consume", "stream get", "ORDERS 1", ""},
	{"consume", "subscribe --stream", "ORDERS --count 1", ""},
	{"push", "subscribe --durable", "pushed --stream ORDERS --count 1", ""},
	{"read-bucket", "kv get", "carts ann", ""},
	{"read-bucket", "kv history", "carts ann", ""},
	{"read-bucket", "kv info", "carts", ""},
	{"read-bucket", "kv ls carts", "--verbose", ""},
	{"read-bucket", "kv ls", "", ""},
	{"read-bucket", "kv watch", "carts", "> ann"},
	{"write-bucket", "kv put", "carts cli text", ""},
	{"write-bucket", "kv del", "carts cli --force", ""},
	{"write-bucket", "kv create", "carts cli text", ""},
	{"write-bucket", "kv update", "carts cli text REVISION", ""},
	{"write-bucket", "kv revert", "carts cli REVISION --force", ""},
	{"write-bucket", "kv purge", "carts cli --force", ""},
	{"write-bucket", "kv compact", "carts --force", ""},
	{"read-objects", "object get", "files note --output FILE --force --no-progress", ""},
	{"read-objects", "object info", "files note", ""},
	{"read-objects", "object info files", "", ""},
	{"read-objects", "object ls files", "", ""},
	{"read-objects", "object ls", "", ""},
	{"read-objects", "object watch", "files", "note"},
	{"write-objects", "object put", "files FILE --name cli --force --no-progress", ""},
	{"write-objects", "object del", "files cli --force", ""},
	{"write-objects", "object seal", "files --force", ""},
	{"call", "request prices.echo", "echoed --raw", "echoed"},
	{"call", "service list prices", "", "1.0.0"},
	{"call", "service list", "", "1.0.0"},
	{"call", "service info", "prices", "1.0.0"},
	{"call", "service stats", "prices", "default"},
	{"call", "service ping prices", "", "rtt"},
	{"call", "service ping", "", "rtt"},
	{"call", "service request", "prices default echoed", "echoed"},
}

func tryCLICalls(a *account, users map[string]presetUser) callResults {
	file := filepath.Join(a.t.TempDir(), "note")
	a.must(os.WriteFile(file, []byte("text"), 0o600))
	stream, err := a.jetStream().Stream(a.t.Context(), "KV_carts")
	a.must(err)
	results := callResults{}
	for _, c := range cliCalls {
		info, err := stream.Info(a.t.Context())
		a.must(err)
		args := strings.NewReplacer("FILE", file, "REVISION", fmt.Sprint(info.State.LastSeq)).Replace(c.args)
		cluster.WaitReady(a.t, waitTimeout, "a login of the nats CLI", func() error {
			results[c.name] = users[c.job].cli(a).start(strings.Fields(c.name + " " + args)...).callResult(c.prints)
			if strings.Contains(results[c.name], "i/o timeout") { // see program.run
				return errors.New(results[c.name])
			}
			return nil
		})
	}
	return results
}

// callResult waits until the command has ended, is refused, or has printed text. It stops it, and returns an entry of callResults.
func (p *process) callResult(text string) string {
	p.t.Helper()
	defer p.stop()
	hasWorked := func() bool {
		if text != "" {
			return strings.Contains(p.output(), text)
		}
		return p.hasEnded() && p.err == nil
	}
	cluster.WaitFor(p.t, waitTimeout, "the result of "+p.name, func() error {
		if p.hasEnded() || hasWorked() || isViolation(p.output()) {
			return nil
		}
		return errors.New("it has printed: " + p.output())
	})
	if hasWorked() && !isViolation(p.output()) {
		return ""
	}
	return "it has printed: " + p.output()
}
