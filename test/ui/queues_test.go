package ui

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func createQueue(t *testing.T, room *sdk.Room, name string) *sdk.Queue {
	t.Helper()
	var queue *sdk.Queue
	cluster.WaitFor(t, consoleTimeout, "queue "+name, func() (err error) {
		queue, err = room.CreateQueue(t.Context(), sdk.QueueConfig{Name: name})
		return err
	})
	return queue
}

// startWorker handles the jobs of a queue until the test ends. A job fails permanently if do returns a reason.
func startWorker(t *testing.T, queue *sdk.Queue, concurrency int, do func(*sdk.Job) (reason string)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var working sync.WaitGroup
	working.Go(func() {
		_ = queue.Consume(ctx, sdk.ConsumeOptions{Concurrency: concurrency}, func(job *sdk.Job) {
			if reason := do(job); reason != "" {
				_ = job.Term(ctx, reason) // otherwise the job comes again
			} else {
				_ = job.Ack(ctx)
			}
		})
	})
	stop = func() {
		cancel()
		working.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// publishMany stores n messages, whose payload is format with their number.
func publishMany(t *testing.T, room *sdk.Room, topic, format string, n int) {
	t.Helper()
	var stored []*sdk.PublishFuture
	for i := range n {
		stored = append(stored, room.PublishAsync(t.Context(), sdk.OutgoingMessage{Topic: topic, Data: fmt.Appendf(nil, format, i)}))
	}
	for _, future := range stored {
		_, err := future.Wait(t.Context())
		noFailure(t, err)
	}
}

// A job fails, the overview says so, and the operator finds the reason, retries the job and sees it succeed.
func TestUIFailedJob(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	f.createBackup(t)
	f.inBothBrowsers(t, func(t *testing.T, c console, name string) {
		f.AddRoom(bus.RoomID(name), f.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{Jobs: true}})
		room := f.OpenRoom(t, f.alice, bus.RoomID(name))
		var isRepaired atomic.Bool
		var succeeded atomic.Int32
		startWorker(t, createQueue(t, room, "resize"), 1, func(*sdk.Job) string {
			if !isRepaired.Load() {
				return "no decoder for heic"
			}
			succeeded.Add(1)
			return ""
		})
		c.visit("cluster", "Nothing to do.")
		publishMany(t, room, "resize", `{"file":"cat-%d.heic","id":12345678901234567890}`, 1)
		c.wantTexts("#attention li > :last-child", "Queue resize of "+name+" has 1 dead letter.")
		c.wantTexts("h1", "All 3 nodes are healthy. 1 other thing needs attention.")
		c.Wait(time.Second, `!document.body.innerText.includes("Nothing to do")`)

		c.click("#attention a")
		c.wantTexts(".reason", "no decoder for heic")
		c.click(".payload summary")
		c.Wait(consoleTimeout, `document.querySelector(".payload pre")?.textContent === '{\n  "file": "cat-0.heic",\n  "id": 12345678901234567890\n}'`)
		isRepaired.Store(true)
		c.click("#retry-1")
		c.see("Retried 1 dead letter.")
		cluster.WaitFor(t, consoleTimeout, "the job to succeed", func() error {
			if n := succeeded.Load(); n != 1 {
				return fmt.Errorf("%d successes", n)
			}
			return nil
		})
		c.wantTexts("h1", name+"/resize has finished all its jobs.")
		c.visit("cluster", "Nothing to do.")
	})
}

// The pages of queues and consumers show the figures of the command line, and only an owner gets their buttons.
func TestUIQueues(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	page, _ := f.page(t, f.alice)
	c := console{page.Tab, t}
	c.visit("queues", "Your rooms have no queues.")
	f.checkLook(t, page, "queues-empty", 500)

	f.AddRoom("builds", f.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{Jobs: true}})
	f.Join("builds", f.bob, bus.Writer)
	room := f.OpenRoom(t, f.alice, "builds")
	createQueue(t, room, "test")
	startWorker(t, createQueue(t, room, "mail"), 2, func(*sdk.Job) string { return "" })
	reasons := []string{"exit status 65: no decoder for heic", "the picture has 0 pixels", markup}
	stop := startWorker(t, createQueue(t, room, "resize"), 1, func(job *sdk.Job) string { return reasons[int(job.Seq-1)%len(reasons)] })
	publishMany(t, room, "resize", `{"file":"photo-%d.heic","width":1200}`, 2)
	publishMany(t, room, "resize", markup+"%d", 1)
	publishMany(t, room, "test", `{"commit":"54d63e2","shard":%d}`, 240)
	js, err := jetstream.NewWithAPIPrefix(f.ConnectNATS(t, 1, f.bob), protocol.JetStreamPrefix(f.bob.Key()))
	noFailure(t, err)
	_, err = js.CreateConsumer(t.Context(), protocol.RoomStream("builds"), jetstream.ConsumerConfig{
		Durable: "billing", FilterSubject: protocol.StoreTopic("builds", "test"),
	})
	noFailure(t, err)

	c.wantTexts("#queues tbody th", "builds/resize failed jobs", "builds/test no worker", "builds/mail")
	stop()
	publishMany(t, room, "mail", "to customer %d", 60)
	c.Wait(consoleTimeout, `parseFloat(document.querySelector("#queues tbody tr:last-child td:nth-child(6)").textContent) > 0`)
	publishMany(t, room, "test", `{"commit":"6bc403c","shard":%d}`, 35)
	cluster.WaitFor(t, consoleTimeout, "the figures of the command line", func() error {
		var listed struct{ Queues []sdk.QueueInfo }
		f.readAs(t, f.alice, &listed, "queue", "list")
		for _, q := range listed.Queues {
			row := fmt.Sprintf(`[...document.querySelector('#queues tr:has([href="#/queues/builds/%s"])').cells].map(c => c.textContent)`, q.Name)
			got := c.Eval(`(c => [c[1], +c[3] + +c[6], c[4], c[7]].join(" "))(` + row + `)`)
			if want := fmt.Sprint(q.Waiting, q.InProgress, q.IdleWorkers, q.DeadLetters); got != want {
				return fmt.Errorf("queue %s: the page has %v, and the command %s", q.Name, got, want)
			}
		}
		return nil
	})
	cluster.WaitFor(t, consoleTimeout, "the age of the oldest job", func() error {
		var info sdk.QueueInfo
		f.readAs(t, f.alice, &info, "queue", "info", "builds", "test")
		shown := c.Eval(`document.querySelector('#queues tr:has([href="#/queues/builds/test"])').cells[2].textContent`)
		age, err := time.ParseDuration(fmt.Sprint(shown))
		if err != nil || info.OldestAt == nil || (time.Since(*info.OldestAt)-age).Abs() > 2*time.Second {
			return fmt.Errorf("the page has %v, and the command %v", shown, info.OldestAt)
		}
		return nil
	})
	var listed struct{ Consumers []bus.ConsumerInfo }
	f.readAs(t, f.alice, &listed, "consumer", "list", "builds")
	for _, consumer := range listed.Consumers {
		if consumer.Name == "billing" && consumer.Lag != 275 {
			t.Errorf("the command has %+v", consumer)
		}
	}
	c.wantTexts("#consumers tbody tr > :nth-child(-n+5)", "builds/billing not read", "bob", "durable", "275", "0")
	f.checkLook(t, page, "queues", 560)
	c.visit("cluster", "3 other things need attention.")
	f.checkLook(t, page, "attention", 1000)

	c.visit("queues/builds/resize", "builds/resize has 3 dead letters.")
	c.wantMarkupAsText(".reason")
	c.wantMarkupAsText(".payload")
	c.click(".payload summary")
	c.see(protocol.DeadLetterReasonHeader)
	f.checkLook(t, page, "dead-letters", 1000)

	his, _ := f.page(t, f.bob)
	writer := console{his.Tab, t}
	writer.visit("queues/builds/resize", "the picture has 0 pixels")
	writer.wantCount("main button:not(.fixed button)", 0)
	if code := writer.Eval(`import("/call.js").then(c => c.act("repair", {room: "builds", queue: "resize", change: "purge"})).catch(fault => fault.code)`); code != string(bus.Forbidden) {
		t.Errorf("a writer purges a queue: %v", code)
	}

	c.click("#discard-3")
	c.confirm()
	c.wantTexts("#letters tbody th", "1", "2")
	c.click("#retry-all")
	c.confirm()
	c.see("Retried 2 dead letters.")
	c.wantTexts("#figures > div:is(:first-child, :nth-child(6))", "Waiting2", "Dead letters0")

	c.visit("queues/builds/test", "builds/test has 275 waiting jobs, and no worker.")
	c.click("#pause")
	c.see("builds/test is paused, with 275 waiting jobs.")
	c.click("#purge")
	c.confirm()
	c.see("Purged 275 jobs.")
	c.click("#resume")
	c.see("builds/test has finished all its jobs.")
	var info sdk.QueueInfo
	if f.readAs(t, f.alice, &info, "queue", "info", "builds", "test"); info.Waiting != 0 || info.Paused {
		t.Errorf("afterwards the queue is %+v", info)
	}
	c.visit("queues/builds/nothing", "This queue is not available.")
	if f.pictures != "" {
		f.screenshotBusyQueue(t, page)
	}
}

// screenshotBusyQueue takes the picture for the manual: a queue that works off bursts of jobs, of which three have failed.
func (u *uiSuite) screenshotBusyQueue(t *testing.T, page *browser.Page) {
	u.AddRoom("photos", u.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{Jobs: true}})
	u.Join("photos", u.bob, bus.Writer)
	room := u.OpenRoom(t, u.bob, "photos")
	queue := createQueue(t, u.OpenRoom(t, u.alice, "photos"), "resize")
	failures := map[uint64]string{17: "exit status 65: no decoder for this format", 112: "the file is cut off after 4096 bytes", 240: "exit status 65: 0 pixels"}
	pace := time.NewTicker(50 * time.Millisecond)
	defer pace.Stop()
	stop := startWorker(t, queue, 4, func(job *sdk.Job) string {
		<-pace.C
		return failures[job.Seq]
	})
	defer stop()
	c := console{page.Tab, t}
	c.visit("queues/photos/resize", "photos/resize")
	for _, burst := range []struct{ jobs, left int }{{260, 0}, {480, 200}, {300, 340}} {
		publishMany(t, room, "resize", `{"file":"uploads/img-%04d.heic","width":1200,"format":"webp"}`, burst.jobs)
		waiting := `parseInt(document.querySelector("#figures dd").textContent)`
		c.Wait(consoleTimeout, fmt.Sprint(waiting, " > ", burst.left))
		c.Wait(consoleTimeout, fmt.Sprint(waiting, " <= ", burst.left))
	}
	c.wantCount(".payload", len(failures))
	u.screenshot(page, "queue", 740)
}

// With 200 queues, 10,000 dead letters and 2,000 hosts, every list is paged and searched, and the page keeps responding.
func TestUILargeLists(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{})
	var first *sdk.Queue
	var jobs *sdk.Room
	for r := range 10 {
		id := bus.RoomID(fmt.Sprint("team", r))
		f.AddRoom(id, f.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{Jobs: true}})
		jobs = f.OpenRoom(t, f.alice, id)
		for q := range 20 {
			first = createQueue(t, jobs, fmt.Sprint("queue", 19-q))
		}
	}
	startWorker(t, first, 50, func(*sdk.Job) string { return "exit status 65" })
	publishMany(t, jobs, "queue0", "job %d", 10_000)
	f.addHosts(t, 2000)
	cluster.WaitFor(t, 15*time.Minute, "the dead letters", func() error {
		if info, err := first.Info(t.Context()); err != nil || info.DeadLetters != 10_000 {
			return fmt.Errorf("%+v, %w", info, err)
		}
		return nil
	})
	page, _ := f.page(t, f.alice)
	c := console{page.Tab, t}
	// What a person would wait for: the page's own work for a key, with its layout.
	search := func(list, words string) {
		t.Helper()
		took, _ := c.Eval(fmt.Sprintf(`(e => {
			const began = performance.now();
			e.value = %q; e.dispatchEvent(new Event("input")); document.body.scrollHeight;
			return performance.now() - began;
		})(document.querySelector("#%s-search"))`, words, list)).(float64)
		if t.Logf("a search in %s takes %.0f ms", list, took); took > 5000 {
			t.Error("that is too long")
		}
	}

	c.visit("queues", "1 of 200 queues needs attention.")
	c.wantTexts("#queues tbody tr:first-child :is(th, .failed), #queues .pager .soft", "team9/queue0 failed jobs", "10,000", "1 to 25 of 200")
	f.checkLook(t, page, "queues-many", 900)
	c.click("#queues-next")
	c.see("26 to 50 of 200")
	search("queues", "team3/queue17")
	c.wantTexts("#queues tbody th", "team3/queue17")

	c.visit("queues/team9/queue0", "25 of 10,000")
	c.wantCount("#letters .payload", 25)
	oldest := c.Eval(`document.querySelector("#letters tbody th").textContent`)
	c.click("#next-letters")
	c.Wait(consoleTimeout, fmt.Sprintf(`document.querySelectorAll("#letters .payload").length === 25 && document.querySelector("#letters tbody th").textContent !== %q`, oldest))

	c.visit("fleets", "2,000 hosts, 0 connected, 2,000 absent.")
	c.wantCount("#hosts tbody tr", 25)
	search("hosts", "host-1999")
	c.wantTexts("#hosts tbody th", "host-1999")
}
