package files

// A transfer needs many chunks in flight to keep the servers busy, but all transfers of a node share its memory and one
// connection. So each transfer has a few slots of its own, and borrows more from its Store: see Config.ExtraChunks.
const uploadSlots, downloadSlots = 8, 4

// slots is a semaphore for chunks that are in flight or in memory.
type slots chan struct{}

func (s slots) release() { <-s }

// window limits the chunks of one transfer.
type window struct{ own, shared slots }

// tryAcquire takes a free slot, which allows one more chunk of a file to be in flight. It prefers the transfer's own
// slots to those shared with other transfers. It returns the semaphore on which to release the slot, or nil if none is
// free.
func (w window) tryAcquire() slots {
	for _, s := range [...]slots{w.own, w.shared} {
		select {
		case s <- struct{}{}:
			return s
		default:
		}
	}
	return nil
}

// acquire takes a slot, which allows one more chunk of a file to be in flight. It waits until one of the transfer's own
// slots, or one shared with other transfers, is free. It returns the semaphore on which to release the slot, or nil if
// done is closed first.
func (w window) acquire(done <-chan struct{}) slots {
	if s := w.tryAcquire(); s != nil {
		return s
	}
	select {
	case w.own <- struct{}{}:
		return w.own
	case w.shared <- struct{}{}:
		return w.shared
	case <-done:
		return nil
	}
}
