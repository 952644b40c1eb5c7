// Package route describes the API's routes, without their handlers. Package api serves them, and package openapi
// documents them.
package route

import (
	"reflect"
	"time"

	"unibus.internal/services/membership/internal/api/schema"
)

// Spec identifies and documents an API operation.
type Spec struct {
	ID, Method, Path string
	Summary, Detail  string
	Tag              string
	Body, Response   any           // examples; without a response, that of a bus.Change is shown
	Errors           []int         // besides those that every route can return
	Timeout          time.Duration // only for slow reads; 0 means the time limit of a change
	// LeaseOnly marks an operation that this node may serve on its lease alone, without checking for a quorum. Such an
	// operation reads only the in-memory View, and any write is a compare-and-set against what it read. Other
	// operations must fail without a quorum, because their data could be stale.
	LeaseOnly bool
}

// Route describes one route. The router, the checks of requests and the OpenAPI document are made from it.
type Route struct {
	Spec
	Shape        *schema.RequestShape
	ResponseType reflect.Type
	Statuses     []int  // status codes of success
	HasETag      bool   // the response has an ETag
	StreamsBody  bool   // the handler reads the body itself
	ContentType  string // media type of the response, if it is not JSON
	MaxBodySize  int64  // limit for a large body, which is read only after authorization; 0 for ordinary small bodies
}

// DefersBodyRead reports whether the body is read only after the caller is authorized.
func (r *Route) DefersBodyRead() bool { return r.StreamsBody || r.MaxBodySize > 0 }

// New returns the route for s, whose request and response schemas are derived from In and Out. statuses lists the
// HTTP statuses of success.
func New[In, Out any](s Spec, statuses ...int) Route {
	return Route{
		Spec: s, Shape: schema.NewRequestShape(reflect.TypeFor[In]()),
		ResponseType: reflect.TypeFor[Out](), Statuses: statuses,
		HasETag: reflect.TypeFor[Out]().Implements(reflect.TypeFor[Revisioned]()),
	}
}

// Revisioned is a response that describes one record. The revision of the record is its ETag.
type Revisioned interface{ Revision() uint64 }
