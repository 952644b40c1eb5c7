package ui

import "sync"

// notifier notifies all waiting goroutines of a change. The zero value is ready for use.
// It is safe for concurrent use.
type notifier struct {
	mu   sync.Mutex
	next chan struct{}
}

// changed returns a channel that the next call of notify closes. Call it before you read the data,
// or you miss a change in between.
func (n *notifier) changed() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.next == nil {
		n.next = make(chan struct{})
	}
	return n.next
}

func (n *notifier) notify() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.next != nil {
		close(n.next)
		n.next = nil
	}
}
