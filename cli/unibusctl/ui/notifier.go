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
func (b *notifier) changed() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next == nil {
		b.next = make(chan struct{})
	}
	return b.next
}

func (b *notifier) notify() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next != nil {
		close(b.next)
		b.next = nil
	}
}
