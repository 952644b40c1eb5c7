package client

import (
	"math/rand/v2"
	"testing"
)

// The queue of a subscription returns its messages in order across blocks, however pushes and pops alternate.
func TestMessageQueueKeepsOrder(t *testing.T) {
	var q messageQueue
	random, pushed, popped := rand.New(rand.NewPCG(1, 2)), 0, 0
	for range 500 {
		for range random.IntN(70) {
			q.push(pendingMessage{size: pushed})
			pushed++
		}
		for range min(random.IntN(80), pushed-popped) {
			if got := q.pop().size; got != popped {
				t.Fatalf("got message %d, want %d", got, popped)
			}
			popped++
		}
		if q.len != pushed-popped {
			t.Fatalf("the length is %d, want %d", q.len, pushed-popped)
		}
	}
}
