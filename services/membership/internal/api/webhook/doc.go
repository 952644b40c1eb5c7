// Package webhook serves the two routes for applications that cannot sign requests: POST /hooks stores a message in a
// room, and GET /read reads a room. A secret, or an HMAC of the body, authenticates each request.
//
// Package api routes, logs and counts these requests, and supplies the limits that they share with others as a Gate.
package webhook
