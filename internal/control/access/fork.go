package access

import (
	"sync"

	"unibus.internal/internal/natsd/stream"
)

// Fork returns a copy of s that shares nothing mutable with the writer of s's table, so that With can be called on it.
// It takes constant time.
func (s State) Fork() State {
	s.table = s.table.Clone()
	s.table.sharedFields = &sharedFieldsCache{}
	s.table.copying = &sync.Mutex{}
	return s
}

// With returns the state that results from writing value under key of the users bucket. s stays as it is. s must come
// from Fork or With, and the calls for one fork must not overlap.
func (s State) With(key string, value []byte) State {
	s.table = s.table.Clone()
	s.table.Put(stream.Record{Key: key, Value: value, Revision: s.table.newest.revision + 1, At: s.Now})
	return s
}
