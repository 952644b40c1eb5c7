package ui

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// secretWord is in the subjects, keys, headers, payloads and settings of the shop, and in none of its names.
const secretWord = "hunter2"

// oddStream is as much markup as the name of a stream may hold, and turns the direction of the text after it.
const oddStream = "<img#src=x%41\u202e"

// shopSuite is an account in trouble. bob has a full grant, and alice is an admin without one.
type shopSuite struct {
	*uiSuite
	js                 jetstream.JetStream
	adminPage, ownPage *browser.Page
}

// The web UI finds what is wrong in an account, and shows its messages only with the viewer's own grant.
func TestUIStreams(t *testing.T) {
	tier.Long(t)
	s := &shopSuite{uiSuite: newUISuite(t, cluster.Options{
		Accounts: []string{"shop", "stats"}, Shares: []string{"from=shop to=stats subjects=sales.> as=shop.sales.>"},
	})}
	s.runAs(t, s.alice, "account", "grant", "shop", "bob")
	s.fillShop(t)
	s.adminPage, _ = s.page(t, s.alice)
	s.ownPage, _ = s.page(t, s.bob)
	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"messages", s.checkMessages},
		{"consumers are not disturbed", s.checkUndisturbed},
		{"bucket", s.checkBucket},
		{"limited grants", s.checkLimitedGrants},
		{"no grant", s.checkNoGrant},
		{"many consumers", s.checkManyConsumers},
		{"refused machine", s.checkRefusedMachine},
		{"deleted stream", s.checkDeletedStream},
		{"shares", s.checkShares},
		{"workloads", s.checkWorkloads},
		{"incidents", s.checkIncidents},
		{"one figure", s.checkOneFigure},
		{"mirror", s.checkMirror},
	} {
		t.Run(step.name, func(t *testing.T) {
			s.Browser.T = t
			step.test(t)
		})
	}
	s.Browser.T = t
}

func inFront(t *testing.T, p *browser.Page) console {
	p.Do("Page.bringToFront", nil)
	return console{p.Tab, t}
}

func (s *shopSuite) fillShop(t *testing.T) {
	nc := s.connectToAccount(t, 1, s.bob, "checkout")
	var err error
	s.js, err = jetstream.New(nc)
	noFailure(t, err)
	for _, config := range []jetstream.StreamConfig{
		{Name: "ORDERS", Subjects: []string{"orders.>"}, MaxBytes: 100 << 20, Replicas: 3, Description: secretWord},
		{Name: "PAYMENTS", Subjects: []string{"pay"}, MaxMsgs: 5, Discard: jetstream.DiscardNew, Replicas: 3},
		{Name: "JOBS", Subjects: []string{"jobs"}, Retention: jetstream.WorkQueuePolicy, Replicas: 3},
		{Name: "EVENTS", Subjects: []string{"events"}, Retention: jetstream.InterestPolicy, Replicas: 3},
		{Name: "ARCHIVE", Mirror: &jetstream.StreamSource{Name: "ORDRES"}},
		{Name: oddStream, Subjects: []string{"odd.>"}},
	} {
		_, err := s.js.CreateStream(t.Context(), config)
		noFailure(t, err)
	}
	for stream, filter := range map[string]string{"ORDERS": "orders.new." + secretWord, "JOBS": "", "EVENTS": ""} {
		_, err := s.js.CreateConsumer(t.Context(), stream, jetstream.ConsumerConfig{Durable: "billing", FilterSubject: filter, AckWait: 5 * time.Second})
		noFailure(t, err)
	}
	publish := func(subject string, data []byte, header nats.Header) {
		_, err := s.js.PublishMsg(t.Context(), &nats.Msg{Subject: subject, Data: data, Header: header})
		noFailure(t, err)
	}
	publish("orders.rare", []byte("the only one"), nil)
	for n := range 50 {
		publish("orders.new."+secretWord, fmt.Appendf(nil, `{"order":%d,"card":%q}`, n, secretWord), nats.Header{"Trace": {secretWord}})
	}
	for n := range 5 {
		for _, subject := range []string{"pay", "jobs", "events"} {
			publish(subject, fmt.Appendf(nil, "%s %d", subject, n), nil)
		}
	}
	publish("odd.<img/src=x>\u202e", []byte(markup), nats.Header{"X": {markup}})
	publish("odd.binary", []byte{0, 1, 0xff}, nil)
	publish("odd.huge", bytes.Repeat([]byte("x"), 1000<<10), nil)

	carts, err := s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "carts", History: 5, Replicas: 3})
	noFailure(t, err)
	for _, entry := range [][2]string{{"ann", "one apple"}, {"ann", "two apples"}, {"gone", "a pear"}, {secretWord, secretWord}} {
		_, err := carts.PutString(t.Context(), entry[0], entry[1])
		noFailure(t, err)
	}
	noFailure(t, carts.Delete(t.Context(), "gone"))
}

const (
	storedNames  = "#stored tbody th"
	storedValues = "#stored tbody .rest"
)

func (c console) filterStored(filter string) {
	c.t.Helper()
	c.fill("#stored-filter", filter)
	c.click("#stored-show")
}

// try calls an action of the page, and returns its result as JSON, or the code of its error.
func (c console) try(action string, about dict) string {
	return fmt.Sprint(c.Eval(fmt.Sprintf(`import("/call.js").then(c => c.act(%q, %s)).then(JSON.stringify, fault => fault.code)`, action, toJSON(about))))
}

func (s *shopSuite) checkMessages(t *testing.T) {
	c := inFront(t, s.ownPage)
	c.visit("accounts/shop/ORDERS/messages", `"order":49`)
	c.wantTexts("#stored tbody tr:is(:first-child, :last-child) .seq", "51", "32")
	c.Wait(consoleTimeout, `/\d\d:\d\d:\d\d$/.test(document.querySelector("#stored tbody time").textContent)`)
	c.click("#stored summary")
	c.wantTexts("#stored .headers", "Trace"+secretWord)
	s.checkLook(t, s.ownPage, "stream-messages", 900)
	c.click("#stored-older")
	c.wantTexts("#stored tbody tr:first-child .seq", "31")
	c.filterStored("*.rare")
	c.wantTexts(storedValues, "the only one")
	c.filterStored("a b")
	c.see("Invalid filter")
	c.visit("accounts/shop/ORDERS/subjects", "Newest payload")
	c.wantTexts("#stored tbody tr > :is(:first-child, :last-child)", "orders.new."+secretWord, "50", "orders.rare", "1")

	c.visit("accounts/shop", "Streams and buckets")
	c.click(`#streams a[href*="img"]`)
	c.see("shop/<img#src=x%41\ufffd has 3 messages")
	c.click(`#tabs a[href$="/messages"]`)
	c.wantTexts(storedNames, "odd.huge", "odd.binary", "odd.<img/src=x>\ufffd")
	c.Eval(`document.querySelectorAll("#stored summary").forEach(e => e.click())`)
	c.see("This is the beginning of 1000.0 KiB.")
	c.see("00 01 ff")
	c.wantMarkupAsText("#stored pre")
	c.wantMarkupAsText("#stored .headers")
	s.checkLook(t, s.ownPage, "stream-odd", 900)
}

// checkUndisturbed reads the streams that remove what is consumed, the second time with a gap at their end.
func (s *shopSuite) checkUndisturbed(t *testing.T) {
	c := inFront(t, s.ownPage)
	for stream, subject := range map[string]string{"JOBS": "jobs", "EVENTS": "events"} {
		c.visit("accounts/shop/"+stream+"/messages", subject+" 4")
		c.wantCount(storedValues, 5)
		consumer, err := s.js.Consumer(t.Context(), stream, "billing")
		noFailure(t, err)
		if info := consumer.CachedInfo(); info.NumPending != 5 || info.Delivered.Consumer != 0 {
			t.Errorf("the consumer of %s: %+v", stream, info)
		}
		batch, err := consumer.Fetch(5)
		noFailure(t, err)
		for m := range batch.Messages() {
			if !strings.HasSuffix(string(m.Data()), " 1") {
				noFailure(t, m.DoubleAck(t.Context()))
			}
		}
		cluster.WaitFor(t, consoleTimeout, "one message in "+stream, func() error {
			got := c.try("messages", dict{"account": "shop", "stream": stream})
			if strings.Count(got, `"seq"`) != 1 || !strings.Contains(got, subject+" 1") {
				return fmt.Errorf("got %s", got)
			}
			return nil
		})
		read, err := s.js.Stream(t.Context(), stream)
		noFailure(t, err)
		if state := read.CachedInfo().State; state.Consumers != 1 || state.Msgs != 1 {
			t.Errorf("%s: %+v", stream, state)
		}
	}
}

func (s *shopSuite) checkBucket(t *testing.T) {
	c := inFront(t, s.ownPage)
	c.visit("accounts/shop/KV_carts/subjects", "two apples")
	c.wantTexts(storedNames+","+storedValues, "ann", "two apples", "gone", "deleted", secretWord, secretWord)
	s.checkLook(t, s.ownPage, "bucket", 700)
	c.click(storedNames + " a")
	c.wantTexts(storedValues, "two apples", "one apple")
	c.filterStored("gone")
	c.wantTexts(storedValues, "deleted", "a pear")
	if address := fmt.Sprint(c.Eval("location.href + document.title")); strings.Contains(address, "gone") {
		t.Errorf("a key is in %s", address)
	}
}

func (s *shopSuite) checkLimitedGrants(t *testing.T) {
	carol := s.RegisterViaAPI(t, "carol", bus.Member)
	grant := func(flags ...string) {
		s.runAs(t, s.alice, "account", "grant", "shop", "carol", "--full")
		s.runAs(t, s.alice, append([]string{"account", "grant", "shop", "carol"}, flags...)...)
	}
	grant("--preset", "read-bucket:carts", "--private-inbox")
	page, _ := s.page(t, carol)
	c := inFront(t, page)
	c.visit("accounts/shop//access", "read-bucket:carts")
	c.visit("accounts/shop", "Streams and buckets")
	c.click("#streams a")
	c.see("one apple")
	c.visit("accounts/shop/ORDERS/messages", "Your grant does not allow this")

	carts := dict{"account": "shop", "stream": "KV_carts"}
	for _, row := range []struct{ publish, action, want, hidden string }{
		{"$JS.API.DIRECT.GET.KV_carts", "messages", "one apple", "Nats-Sequence"},
		{"$JS.API.DIRECT.GET.KV_carts.$KV.carts.ann", "subjects", "two apples", `"text":"` + secretWord},
	} {
		grant("--allow-publish", "$JS.API.STREAM.INFO.KV_carts", "--allow-publish", row.publish, "--allow-subscribe", "_INBOX.>")
		if got := c.try(row.action, carts); !strings.Contains(got, row.want) || strings.Contains(got, row.hidden) {
			t.Errorf("with %s: %s", row.publish, got)
		}
	}
	grant("--subscribe-only")
	if got := c.try("messages", carts); got != string(bus.Forbidden) {
		t.Errorf("subscribe-only: %s", got)
	}

	// A new expiry leaves the presets and responses as they are.
	grant("--preset", "consume:ORDERS/billing", "--allow-subscribe", "prices.get workers", "--allow-subscribe", "_INBOX.>", "--allow-responses", "1/2m")
	admin := inFront(t, s.adminPage)
	admin.visit("accounts/shop//access", "prices.get in queue group workers")
	admin.see("can read everybody's replies")
	admin.click("#grant")
	admin.fill("dialog [name=user]", "carol")
	admin.fill("dialog [name=hours]", "720")
	admin.click("dialog[open] .main")
	cluster.WaitFor(t, consoleTimeout, "the expiry", func() error {
		var shown struct{ User bus.UserDetail }
		s.readAs(t, s.alice, &shown, "user", "show", "carol")
		if g := shown.User.Grants; len(g) != 1 || g[0].ExpiresAt == nil || len(g[0].Presets) != 1 || g[0].Responses.IsZero() {
			return fmt.Errorf("the grant is %+v", g)
		}
		return nil
	})
}

// checkNoGrant records all that the browser of an admin and of an auditor receives. Then the admin gets a grant, and loses it.
func (s *shopSuite) checkNoGrant(t *testing.T) {
	auditorPage, _ := s.page(t, s.RegisterViaAPI(t, "audrey", bus.Auditor))
	carts := dict{"account": "shop", "stream": "KV_carts"}
	wantRefused := func(c console) {
		t.Helper()
		for _, action := range []string{"messages", "subjects"} {
			if got := c.try(action, carts); got != string(bus.Forbidden) {
				t.Errorf("%s without a grant: %s", action, got)
			}
		}
	}
	inFront(t, auditorPage).Wait(consoleTimeout, `location.hash === "#/cluster"`)
	for _, page := range []*browser.Page{auditorPage, s.adminPage} {
		c := inFront(t, page)
		c.Eval(`(parse => { window.received = ""; JSON.parse = text => (received += text, parse(text)); })(JSON.parse)`)
		for _, view := range [][2]string{
			{"accounts", "reserved"},
			{"cluster", "Streams of accounts"},
			{"accounts/shop", "ORDERS/billing"},
			{"accounts/shop/ORDERS", "Backlog of billing"},
			{"accounts/shop/ORDERS/review", "Who can read stream ORDERS"},
			{"accounts/shop/KV_carts/subjects", "only for users with a grant"},
			{"people/bob", "Last refused logins"},
			{"connections", "Subscriptions"},
			{"happened/24///shop", "alice granted bob"},
		} {
			c.visit(view[0], view[1])
		}
		received := fmt.Sprint(c.Eval("received")) + c.try("consumers", dict{"account": "shop", "stream": "ORDERS"})
		if !strings.Contains(received, "KV_carts") || strings.Contains(received, secretWord) || strings.Contains(received, "apple") {
			t.Errorf("the browser has received %s", received)
		}
		wantRefused(c)
	}
	auditor := inFront(t, auditorPage)
	auditor.visit("accounts/shop/KV_carts/subjects", "An admin or an owner of the account can give you access.")
	auditor.wantCount("#stored :is(button, .cmd)", 0)

	c := inFront(t, s.adminPage)
	c.visit("accounts/shop/KV_carts/subjects", "only for users with a grant")

	// The page's button gives just enough access to show the messages.
	c.click("#grant-me")
	c.confirm()
	if grants := s.showUser(t, "alice").Grants; len(grants) != 1 || !grants[0].IsReadOnly() || grants[0].ExpiresAt == nil {
		t.Errorf("alice has %v, want temporary read-only access", grants)
	}
	c.see("two apples")

	s.runAs(t, s.alice, "account", "revoke", "shop", "alice", "--yes")
	wantRefused(c)
	c.Wait(consoleTimeout, `!document.body.innerText.includes("two apples")`)
}

func (s *shopSuite) checkManyConsumers(t *testing.T) {
	stream, err := s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "DEVICES", Storage: jetstream.MemoryStorage})
	noFailure(t, err)
	for n := range 60 {
		_, err := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: fmt.Sprintf("device-%02d", n)})
		noFailure(t, err)
	}
	c := inFront(t, s.adminPage)
	c.visit("accounts/shop/DEVICES", "1 to 25 of 60")
	c.click("#account-consumers-next")
	c.see("26 to 50 of 60")
	c.fill("#account-consumers-search", "device-59")
	c.wantTexts("#account-consumers tbody th", "device-59")
	c.see("Backlog of device-59")
}

// checkRefusedMachine checks that the page of a service says why it cannot connect, and what to do.
func (s *shopSuite) checkRefusedMachine(t *testing.T) {
	s.runAs(t, s.alice, "credential", "create", "legacy", "--account", "shop")
	token := strings.TrimSpace(s.runAs(t, s.alice, "token", "create", "--account", "shop", "--user", "legacy", "--name", "old"))
	id, _ := bus.LoginTokenID(token)
	s.runAs(t, s.alice, "token", "revoke", id, "--yes")
	if nc, err := nats.Connect(s.NATSURL(1), nats.RootCAs(s.CA()), nats.Token(token), nats.Name(markup)); err == nil {
		nc.Close()
		t.Fatal("a revoked token works")
	}
	c := inFront(t, s.adminPage)
	c.visit("people/legacy", "legacy was refused: the login token has ended (revoked).")
	c.see("unibusctl token create --user legacy --account shop")
	c.wantTexts("#grants tbody th, #tokens tbody td:nth-child(2)", "shop", "old revoked")
	c.wantMarkupAsText("#refusals")
	c.wantTexts("#violations h2", "Permission violations")
	c.Wait(consoleTimeout, `document.querySelector("#violations .nothing").textContent.startsWith("None since")`)
	s.checkLook(t, s.adminPage, "user", 1000)
	c.visit("happened/24/legacy", "the login token has ended (account shop, token "+id+")")
}

func (s *shopSuite) checkDeletedStream(t *testing.T) {
	noFailure(t, s.js.DeleteStream(t.Context(), "DEVICES"))
	s.API(1, s.alice).Want(t, http.StatusNotFound, "GET", "/v1/rooms/shop/messages", nil)
	c := inFront(t, s.adminPage)
	c.visit("happened", "alice asked for the room shop, which does not exist")
	c.Wait(consoleTimeout, `![...document.querySelectorAll(".ev.no")].some(e => e.innerText.includes("see shop"))`)
	s.checkLook(t, s.adminPage, "audit", 900)
	c.fill("#audit-account", "shop")
	c.Wait(consoleTimeout, `!document.body.innerText.includes("registered") && document.body.innerText.includes("alice granted bob")`)
	c.click("#kind-delete")
	c.wantTexts(".ev summary > span", "bob asked to delete the stream shop/DEVICES")
	c.visit("accounts/shop/DEVICES", "shop/DEVICES was not found.")
}

// checkIncidents comes late, because a consumer counts as stalled only after a minute.
func (s *shopSuite) checkIncidents(t *testing.T) {
	// Keep the odd name out of the pictures. The page names the last stream that was deleted.
	noFailure(t, s.js.DeleteStream(t.Context(), oddStream))
	_, err := s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "IMPORT"})
	noFailure(t, err)
	noFailure(t, s.js.DeleteStream(t.Context(), "IMPORT"))

	c := inFront(t, s.adminPage)
	c.visit("cluster", "Needs attention")
	for _, link := range []string{"accounts/shop/PAYMENTS", "accounts/shop/ORDERS/consumers/billing", "happened/24///shop/delete"} {
		c.Wait(3*consoleTimeout, fmt.Sprintf(`!!document.querySelector('#attention a[href="#/%s"]')`, link))
	}
	c.wantCount("#node-n1 .fact", 2)
	c.see("legacy was refused")
	c.wantTexts(`#attention a[href$="/delete"] code`, "bob")
	s.checkLook(t, s.adminPage, "overview", 1200)
	c.click(`#attention a[href$="/ORDERS/consumers/billing"]`)
	c.see("shop/ORDERS has 1 stalled consumer.")
	c.wantTexts("#account-consumers tbody tr > :nth-child(-n+4)", "billing stalled", "pull, no request open", "50", "0")
	c.wantTexts("#consumer-graphs .part:first-child .scale span", "60", "30", "0")
	c.wantCount(".axis", 4)
	c.Wait(consoleTimeout, `new Set([...document.querySelectorAll(".axis")].map(e => e.textContent)).size === 1`)
	s.checkLook(t, s.adminPage, "stream", 1000)
	c.visit("accounts/shop", "300.0 MiB reserved")
	c.see("5 of 5")
	c.wantCount("#streams tbody tr", 6)
	c.wantTexts("#streams tbody tr:last-child th", "KV_carts")
	s.checkLook(t, s.adminPage, "account", 1000)
}

// checkOneFigure lets a backlog grow. At every moment the account's page has the same number in its sentence, its tables and its graph.
func (s *shopSuite) checkOneFigure(t *testing.T) {
	const figures = `[
		document.querySelector('#attention a[href*="/ORDERS/"]').textContent.match(/(\d+) pending/)[1],
		document.querySelector('#streams tr:has(a[href$="/ORDERS"]) td:last-child').textContent,
		document.querySelector('#account-consumers tr:has(a[href*="/ORDERS/"]) td.n').textContent,
		document.querySelector("#graphs .part:last-child h2 small").textContent.match(/now (\d+)/)[1],
	].join(" ")`
	c := inFront(t, s.adminPage)
	c.visit("accounts/shop", "ORDERS/billing")
	seen := map[string]bool{}
	cluster.WaitFor(t, 2*time.Minute, "three readings", func() error {
		cluster.Wait(t.Context(), 200*time.Millisecond)
		_, err := s.js.Publish(t.Context(), "orders.new."+secretWord, nil)
		noFailure(t, err)
		shown := strings.Fields(fmt.Sprint(c.Eval(figures)))
		if slices.Min(shown) != slices.Max(shown) {
			t.Errorf("one backlog is %q", shown)
		}
		if seen[shown[0]] = true; len(seen) < 3 {
			return fmt.Errorf("it has shown %v", seen)
		}
		return nil
	})
}

func (s *shopSuite) checkMirror(t *testing.T) {
	c := inFront(t, s.adminPage)
	c.visit("accounts/shop/ARCHIVE", "shop/ARCHIVE hears nothing from its origin.")
	c.see("Mirror of ORDRES")
	s.checkLook(t, s.adminPage, "mirror", 700)
}
