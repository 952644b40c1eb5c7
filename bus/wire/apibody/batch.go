package apibody

import "unibus.internal/bus/wire/protocol"

// Batch is the body of the route that runs several requests at once.
type Batch struct {
	Requests []protocol.BatchRequest `json:"requests" maxItems:"64"` // at most protocol.MaxBatch
}
