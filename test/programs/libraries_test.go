package programs

import (
	"regexp"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/tier"
)

// Watermill's own conformance suite passes. It creates a stream for each topic, and compares what it receives with what it has sent.
// It has more than 100 connections of one user at once.
func TestWatermill(t *testing.T) {
	tier.Long(t, tier.Alone)
	suite := goProgram(t, "watermill", "test", "-c")
	a := startAccount(t, "streams=200", "consumers=200")
	// One test of the suite has 15 s to read 5,000 messages. That is too little beside the test with 50 subscribers.
	out := suite.with(a.tokenLogin(1)...).run("-test.v", "-test.parallel", "1")
	passed := regexp.MustCompile(`--- PASS: TestConformance/\w+/`).FindAllString(out, -1)
	// The suite skips only TestReconnect, which wants a command that restarts the one server.
	if len(passed) != 15 || strings.Count(out, "--- SKIP") != 1 {
		t.Errorf("%d tests of the suite have passed, want 15 and one skip:\n%s", len(passed), out)
	}
	a.checkNoAlertsThroughRestarts(bus.AttentionConsumerStalled) // the suite has ended, and leaves consumers with messages
}

// A message of gocloud.dev/pubsub arrives with its metadata. The library takes only a URL, so the token is in there, and the CA is
// given as to any Go program.
func TestGocloud(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	gocloud := goProgram(t, "gocloud", "build")
	a := startAccount(t)
	gocloud = gocloud.with("SSL_CERT_FILE=" + a.CA())
	receiver := gocloud.with("NATS_SERVER_URL="+a.urlWithToken(2)).start("receive", "nats://orders.placed")
	a.waitForSubscription(1, "orders.placed")
	gocloud.with("NATS_SERVER_URL="+a.urlWithToken(1)).start("send", "nats://orders.placed", "order A-17")
	receiver.waitForOutput("order A-17 from gocloud")
	a.checkNoAlertsThroughRestarts()
}

// Two nodes of a Moleculer application find each other, and exchange a call and an event.
func TestMoleculer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	checkFramework(t, "frameworks/moleculer.cjs", "MOL.DISCOVER", "MOL.REQ.serve", "MOL.EVENT.serve")
}

// A NestJS microservice gets a request and an event under its own patterns, and responds to the default inbox.
func TestNestJS(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	checkFramework(t, "frameworks/nest.cjs", "prices.total", "order.placed")
}

// checkFramework runs a script as a service on n1, which subscribes to the subjects, and as its caller on n2.
func checkFramework(t *testing.T, name string, subjects ...string) {
	script := nodeScript(t, name)
	a := startAccount(t)
	service := script.with(a.tokenLogin(1)...).start("serve")
	service.waitForOutput("serving")
	for _, subject := range subjects {
		a.waitForSubscription(2, subject)
	}
	script.with(a.tokenLogin(2)...).start("call").waitForOutput("total 42")
	service.waitForOutput("event for order A-17")
	a.checkNoAlertsThroughRestarts()
}
