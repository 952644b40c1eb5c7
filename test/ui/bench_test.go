package ui

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
)

// BenchmarkUI measures the web UI's first paint as a multiple of an empty page's, and the longest time between two
// frames beside a busy room. The goals are 1.5 times and 100 ms.
func BenchmarkUI(b *testing.B) {
	messages := 2_000
	if cluster.Full {
		messages = 20_000
	}
	u := newUISuite(b, cluster.Options{})
	u.AddRoom("office", u.alice, bus.RoomOptions{Durable: true})
	u.Join("office", u.bob, bus.Writer)
	page, _ := u.page(b, u.alice)
	b.ReportMetric(u.measureFirstPaint(page), "paint/empty")

	browser.Navigate(page, "rooms/office")
	page.Wait(cluster.Patience, `!!document.querySelector("#write")`)
	watchFrames(page)
	longest := fillRoom(b, page, u.OpenRoom(b, u.bob, "office"), 0, messages)
	b.ReportMetric(float64(longest.Milliseconds()), "longest-frame-ms")
	b.ReportMetric(0, "ns/op")
}

// measureFirstPaint loads a page and an empty one in turns, and returns the ratio of their median times.
func (u *uiSuite) measureFirstPaint(page *browser.Page) float64 {
	const rounds = 15
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		_, _ = io.WriteString(w, "<!doctype html><title>empty</title><p>Nothing.")
	}))
	defer server.Close()
	empty := u.Open(server.URL, browser.Desk)
	defer empty.Close()
	empty.WaitForText(cluster.Patience, "Nothing.")
	var nothing, ours []time.Duration
	for range rounds {
		nothing = append(nothing, empty.MeasureFirstPaint())
		ours = append(ours, page.MeasureFirstPaint())
	}
	slices.Sort(nothing)
	slices.Sort(ours)
	return float64(ours[rounds/2]) / float64(nothing[rounds/2])
}

// watchFrames makes a page note the longest time between two of its frames, for fillRoom.
func watchFrames(page *browser.Page) {
	page.Do("Page.bringToFront", nil)
	page.SetViewport(browser.Viewport{Width: browser.Desk.Width, Height: browser.Desk.Height, Animations: true})
	page.Eval(`(function frame() { const now = performance.now(); window.longest = Math.max(window.longest, now - window.drawn); window.drawn = now; requestAnimationFrame(frame); })()`)
}

// fillRoom sends the messages after from, up to last, to the room that a page shows, and waits until it shows the last.
// It returns the longest time between two frames meanwhile.
func fillRoom(t testing.TB, page *browser.Page, room *sdk.Room, from, last int) time.Duration {
	t.Helper()
	const pace = 140 // a second
	page.Eval("window.drawn = performance.now(), window.longest = 0")
	began := time.Now()
	for sent := from; sent < last; sent++ {
		cluster.Wait(t.Context(), time.Until(began.Add(time.Duration(sent-from)*time.Second/pace)))
		text := fmt.Appendf(nil, "GET /checkout 200 in 41 ms, request %d, see https://logs.example.org/%[1]d", sent+1)
		room.PublishAsync(t.Context(), sdk.OutgoingMessage{Topic: "text", Data: text})
	}
	page.Wait(cluster.Patience, fmt.Sprintf(`document.querySelector("#lines > article:last-of-type").textContent.includes("request %d,")`, last))
	ms, _ := page.Eval("Math.max(longest, performance.now() - drawn)").(float64)
	return time.Duration(ms * float64(time.Millisecond))
}
