package ui

import (
	"testing"
	"time"

	"unibus.internal/test/browser"
	"unibus.internal/test/tier"
)

// The other tests of the web UI rely on this: a click reaches its button, and no other, although the page moves under the pointer.
func TestUIClickFollowsItsButton(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	page := browser.Start(t).Open("data:text/html,<div><button id=other hidden>other</button></div><button id=wanted>wanted</button>", browser.Desk)
	page.WaitForText(10*time.Second, "wanted")
	page.Eval(`window.clicked = [];
		for (const button of [other, wanted]) button.onclick = () => clicked.push(button.id);
		wanted.getBoundingClientRect = () => { // once it has been aimed at, the other button takes its place
			delete wanted.getBoundingClientRect;
			queueMicrotask(() => other.hidden = false);
			return wanted.getBoundingClientRect();
		}; true`)
	page.Click("#wanted")
	if clicked := page.Eval("clicked.join()"); clicked != "wanted" {
		t.Errorf("clicked: %v", clicked)
	}
}
