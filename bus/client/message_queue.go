package client

// messageQueue is a first-in, first-out queue. It consists of small blocks, so that it never copies its messages, and keeps
// only one block when it is empty. The zero value is ready to use.
type messageQueue struct {
	head, tail *messageBlock
	len        int
}

type messageBlock struct {
	messages      [32]pendingMessage
	read, written int
	next          *messageBlock
}

// push appends m to the queue, and adds a block if the last one is full.
func (q *messageQueue) push(m pendingMessage) {
	switch {
	case q.tail == nil:
		q.tail = new(messageBlock)
		q.head = q.tail
	case q.tail.written == len(q.tail.messages):
		q.tail.next = new(messageBlock)
		q.tail = q.tail.next
	}

	q.tail.messages[q.tail.written] = m
	q.tail.written++
	q.len++
}

// pop removes and returns the oldest message. The queue must not be empty.
func (q *messageQueue) pop() pendingMessage {
	b := q.head
	m := b.messages[b.read]
	b.messages[b.read] = pendingMessage{} // otherwise the block would keep it in memory
	b.read++
	q.len--

	switch {
	case q.len == 0: // reuse the block
		b.read = 0
		b.written = 0
	case b.read == len(b.messages):
		q.head = b.next
	}
	return m
}
