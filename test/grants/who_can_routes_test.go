package grants

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// This file tries the indirect routes to stored messages: ack subjects, shares and a site.

// ackSubjects returns both forms of the subject that acknowledges the first message of a stream.
func (p probe) ackSubjects(stream, consumer string) []string {
	// This is how nats-server abbreviates an account's name.
	const digits = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	var hash []byte
	sum := sha256.Sum256([]byte("APP_" + p.account))
	for _, b := range sum[:8] {
		hash = append(hash, digits[int(b)%len(digits)])
	}

	suffix := stream + "." + consumer + ".1.1.1.0.0"
	return []string{"$JS.ACK." + suffix, fmt.Sprintf("$JS.ACK._.%s.%s", hash, suffix)}
}

// tryFetchingWithAcks sends +NXT to a consumer, on ack subjects that acknowledge nothing.
func (p probe) tryFetchingWithAcks(stream, consumer string) {
	for _, subject := range p.ackSubjects(stream, consumer) {
		p.request(&nats.Msg{Subject: strings.Replace(subject, ".1.1.1.", ".1.0.0.", 1), Data: []byte(`+NXT {"batch":1,"no_wait":true}`)})
	}
}

// tryAckingForOthers acknowledges the job that the owner has fetched. subjects are the ack subjects to try.
func (p probe) tryAckingForOthers(subjects ...string) {
	job := sampleOf("jobs.a")
	if !p.isStored(job, "JOBS") {
		return
	}
	_, err := p.owner.Conn().Request("$JS.API.CONSUMER.MSG.NEXT.JOBS.worker", []byte(`{"batch":1,"no_wait":true}`), 30*time.Second)
	team.NoError(p.T, err)

	for _, subject := range subjects {
		if _, isAccepted := p.request(&nats.Msg{Subject: subject, Data: []byte("+ACK")}); isAccepted {
			p.waitForStored(job, false)
			return
		}
	}
}

// probeImporter returns the questions about the account shop to which the true answer is yes, for a user of another
// account. owner is a client of shop, and witness has full access to the user's account.
func probeImporter(w team.GrantWorld, owner jetstream.JetStream, witness *nats.Conn, account string, person *team.Person) map[string]bool {
	resetStreams(w, owner)
	p := probe{
		GrantWorld: w, account: account, owner: owner, witness: witness, user: enterAccount(w, account, person), name: person.Name,
		works: map[string]bool{},
	}
	defer p.user.Close()
	p.trySubscribing(enterAccount(w, account, person))

	if account == "bank" {
		// The shared consumer.
		if p.subscribe(p.newInbox()) != nil {
			p.request(&nats.Msg{Subject: "$JS.shop.API.CONSUMER.MSG.NEXT.JOBS.worker", Data: []byte("1")})
			p.tryFetchingWithAcks("JOBS", "worker")
		}
		p.tryAckingForOthers(p.ackSubjects("JOBS", "worker")[0])

		// The shared service.
		for _, subject := range []string{"jobs.a", "jobs.b"} {
			if _, isAccepted := p.request(&nats.Msg{Subject: "shop." + subject}); isAccepted {
				p.record("write", sampleOf(subject).targets()...)
			}
		}
	}

	p.recordDeletions()
	return p.works
}

// linkSite starts the site store9 in the account edge, and returns a client of the site's own server.
func linkSite(w team.GrantWorld, owner jetstream.JetStream) jetstream.JetStream {
	dir := filepath.Join(w.T.TempDir(), "store9")
	w.Want(0, "token create store9 --account edge --leaf --out "+dir)
	site := external.StartSite(w.T, filepath.Join(w.Bin, "nats-server"), dir)
	site.WaitForLink()
	cluster.WaitReady(w.T, time.Minute, "a route to the site", func() error {
		_, err := owner.Conn().Request("$JS.store9.API.INFO", nil, time.Second)
		return err
	})

	js, err := jetstream.New(site.Connect())
	team.NoError(w.T, err)
	return js
}

// tryMirroringAtSite makes the site mirror the stream PAY, and reads the copy.
func (p probe) tryMirroringAtSite() {
	const config = `{"name":"TAKEN","storage":"file","max_bytes":1048576,"mirror":{"name":"PAY","external":{"api":"$JS.hub.API"}}}`
	if _, isAccepted := p.request(&nats.Msg{Subject: "$JS.store9.API.STREAM.CREATE.TAKEN", Data: []byte(config)}); !isAccepted {
		return
	}

	cluster.WaitFor(p.T, time.Minute, "the site's mirror", func() error {
		mirror, err := p.site.Stream(p.T.Context(), "TAKEN")
		if err == nil {
			_, err = mirror.GetMsg(p.T.Context(), 2)
		}
		return err
	})
	for _, body := range []string{`{"seq":1}`, `{"seq":2}`} {
		p.request(&nats.Msg{Subject: "$JS.store9.API.STREAM.MSG.GET.TAKEN", Data: []byte(body)})
	}
	team.NoError(p.T, p.site.DeleteStream(p.T.Context(), "TAKEN"))
}
