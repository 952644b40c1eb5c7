package apibody

import "unibus.internal/bus"

// Batch is the body of the route that runs several requests at once.
type Batch struct {
	Requests []bus.BatchRequest `json:"requests" maxItems:"64"` // at most bus.MaxBatch
}
