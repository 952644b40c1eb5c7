// Package openapi writes the OpenAPI document that the service returns and docs/reference/openapi.json publishes.
package openapi

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/services/membership/internal/api/problem"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
	"unibus.internal/services/membership/internal/api/throttle"
)

// openAPITags lists the groups of routes.
var openAPITags = []jsonObject{
	{"name": "users", "description": "Users, their access to application accounts, and the tokens that they log in with."},
	{"name": "connections", "description": "Open NATS connections, and recent rejected logins and disconnects."},
	{"name": "invites", "description": "Invites, which let new users register their own keys."},
	{"name": "sso", "description": "Single sign-on through an OpenID Connect identity provider."},
	{"name": "rooms", "description": "Rooms (message channels with their own member lists), their members and their stored messages."},
	{"name": "queues", "description": "Work queues and other consumers that read a room's stored messages."},
	{"name": "hooks", "description": "Webhooks and read tokens, which let tools publish to and read a room with a secret instead of a signature."},
	{"name": "forwards", "description": "Forwarders, which deliver a room's messages to another system."},
	{"name": "keys", "description": "The keys of end-to-end encrypted rooms."},
	{"name": "blobs", "description": "Files that are stored in rooms."},
	{"name": "audit", "description": "The tamper-evident log of changes and logins."},
	{"name": "cluster", "description": "The status of nodes and application accounts, batch requests, and other ways to connect."},
	{"name": "probes", "description": "Health checks and metrics, for load balancers and monitoring systems."},
}

// commonErrorStatuses lists the errors that every operation can return.
var commonErrorStatuses = []int{
	http.StatusBadRequest, http.StatusUnauthorized, http.StatusRequestEntityTooLarge, http.StatusTooManyRequests,
	http.StatusInternalServerError, http.StatusServiceUnavailable,
}

var statusDescriptions = map[int]string{
	http.StatusCreated: "The item was created.",
	http.StatusAccepted: "The change was saved, but not every node has confirmed that it is in effect. Send the request " +
		"again to confirm it.",
	http.StatusBadRequest:                   "The request is invalid, so retrying it won't help.",
	http.StatusUnauthorized:                 "The request isn't validly signed by an active user. The response doesn't say why.",
	http.StatusForbidden:                    "You don't have permission to do this.",
	http.StatusNotFound:                     "The item doesn't exist, or you aren't allowed to see it.",
	http.StatusPartialContent:               "The requested byte range of the file.",
	http.StatusRequestedRangeNotSatisfiable: "The requested range is outside the file. The Content-Range header gives the file's size.",
	http.StatusConflict:                     "The item has changed since you read it, or its current state doesn't allow this request.",
	http.StatusRequestEntityTooLarge:        "The request body is too large. For most routes, the limit is 64 KiB.",
	http.StatusTooManyRequests:              "You have sent too many requests with this key or from this IP address.",
	http.StatusInternalServerError:          "An internal error occurred. The node's log has the details.",
	http.StatusServiceUnavailable: "The node can't serve the request right now, because it is overloaded or has lost contact with " +
		"the other nodes. A change may still have been saved, unless the response has the header " +
		"Unibus-Effect: none.",
}

// describeSuccess returns the description of one of the statuses with which o reports success.
func describeSuccess(o route.Route, status int) string {
	switch {
	case status != http.StatusOK:
		return statusDescriptions[status]
	case o.ContentType != "":
		return "The contents of the file."
	case slices.Contains(o.Statuses, http.StatusCreated):
		return "Nothing needed to change, for example because an earlier attempt already succeeded."
	case o.ResponseType == reflect.TypeFor[bus.Change]():
		return "The change is in effect on every node. If nothing needed to change, `already` is true."
	}
	return schemaDescriptions[schema.Name(o.ResponseType)]
}

// jsonObject is a JSON object. encoding/json sorts its keys.
type jsonObject map[string]any

// Build returns the OpenAPI document as JSON. It describes the signed routes, and the fixed ones that
// are not in their table.
func Build(version string, routes []route.Route) []byte {
	schemas := schema.NewResponseBuilder()
	responses := errorResponses(schemas)

	paths := jsonObject{}
	for _, o := range routes {
		if paths[o.Path] == nil {
			paths[o.Path] = jsonObject{}
		}
		paths[o.Path].(jsonObject)[strings.ToLower(o.Method)] = describeRoute(o, schemas)
	}

	maps.Copy(paths, unsignedRoutesOpenAPI(schemas))
	paths[route.PublishStreamPath] = publishStreamOpenAPI()

	for name, s := range schemas.Components {
		s.Description = schemaDescriptions[name]
	}

	doc := jsonObject{
		"openapi": "3.1.0",
		"info": jsonObject{
			"title": "unibus membership API", "version": version,
			"description": "The HTTPS API for managing a unibus cluster's users, permissions and rooms. Unless a route says " +
				"otherwise, each request must be signed with a user's key, and can only be sent once. Ignore any response " +
				"fields that you don't recognise, because later releases may add some. docs/reference/api.md has an " +
				"example.",
		},
		"servers":  []jsonObject{{"url": "/"}},
		"security": []jsonObject{{"signature": []string{}}},
		"tags":     openAPITags,
		"paths":    paths,
		"components": jsonObject{
			"schemas": schemas.Components, "responses": responses,
			"headers": jsonObject{"RequestId": jsonObject{
				"description": "An ID that you can search for in the node's log and the audit log.",
				"schema":      jsonObject{"type": "string"},
			}},
			"securitySchemes": securitySchemes,
		},
	}

	out, err := json.MarshalIndent(doc, "", "  ")
	if err != nil {
		// This can happen only at startup, and would then fail every test too.
		panic(fmt.Sprintf("api: the documentation cannot be written: %v", err))
	}
	return append(out, '\n')
}

// errorResponses returns, by status, the error responses that all operations share.
func errorResponses(schemas *schema.Builder) jsonObject {
	problemSchema := schemas.For(reflect.TypeFor[protocol.Problem]())
	responses := jsonObject{}
	for status, text := range statusDescriptions {
		if status < http.StatusBadRequest {
			continue
		}
		headers := jsonObject{"X-Request-Id": jsonObject{"$ref": "#/components/headers/RequestId"}}
		switch status {
		case http.StatusServiceUnavailable, http.StatusTooManyRequests:
			headers[protocol.EffectHeader] = jsonObject{
				"description": "The value none means that nothing was changed, so it is safe to try another node.",
				"schema":      schema.Enum("", protocol.EffectNone),
			}
			headers["Retry-After"] = jsonObject{"description": "How many seconds to wait before retrying.", "schema": jsonObject{"type": "integer", "minimum": 1}}
		case http.StatusUnauthorized:
			headers["WWW-Authenticate"] = jsonObject{"schema": jsonObject{"type": "string"}}
			headers[protocol.HostStatusHeader] = jsonObject{
				"description": "Sent if the Host header caused the failure. The value unknown means that the API doesn't serve that name, " +
					"and changed means that it differs from " + protocol.RequestedHostHeader + ", usually because a proxy rewrote it.",
				"schema": schema.Enum("", protocol.HostUnknown, protocol.HostChanged),
			}
		}
		responses[strconv.Itoa(status)] = jsonObject{
			"description": text, "headers": headers,
			"content": jsonObject{"application/problem+json": jsonObject{"schema": problemSchema, "example": exampleProblem(status)}},
		}
	}
	return responses
}

// securitySchemes describes the ways in which a request can be authenticated.
var securitySchemes = jsonObject{
	"signature": jsonObject{
		"type": "apiKey", "in": "header", "name": "Signature",
		"description": "An HTTP message signature (RFC 9421) made with the user's key, sent along with the Signature-Input and " +
			"Content-Digest headers. docs/design/protocol.md, section 7.1, specifies what to sign.",
	},
	"hookSecret": jsonObject{
		"type": "http", "scheme": "bearer",
		"description": "The secret of a webhook or read token. You can also send it as the password in basic authentication, or " +
			"in the X-Gitlab-Token header.",
	},
	"metricsSecret": jsonObject{
		"type": "http", "scheme": "bearer", "description": "The secret that `unibusctl monitoring config` creates for Prometheus.",
	},
}

// binarySchema is the schema of a body that is not JSON.
var binarySchema = jsonObject{"type": "string", "format": "binary"}

// describeRoute returns the OpenAPI description of o. It adds the schemas of o's response types to schemas.
func describeRoute(o route.Route, schemas *schema.Builder) jsonObject {
	doc := jsonObject{"operationId": o.ID, "tags": []string{o.Tag}, "summary": o.Summary, "description": o.Detail}

	if params := describeParameters(o); params != nil {
		doc["parameters"] = params
	}

	if o.Shape.Body != nil {
		content := jsonObject{"schema": o.Shape.Body}
		if o.Body != nil {
			content["example"] = o.Body
		}
		doc["requestBody"] = jsonObject{"required": true, "content": jsonObject{"application/json": content}}
	}
	if o.StreamsBody {
		doc["requestBody"] = jsonObject{
			"required": true,
			"content":  jsonObject{route.ContentTypeBinary: jsonObject{"schema": binarySchema}},
		}
	}

	doc["responses"] = describeResponses(o, schemas)
	return doc
}

// describeParameters describes the path, query and header parameters of o.
func describeParameters(o route.Route) []jsonObject {
	var params []jsonObject
	for _, p := range o.Shape.Params {
		s := *p.Schema // a copy, because the description moves from the schema to the parameter
		param := jsonObject{"name": p.Name, "in": p.Location, "schema": &s}
		if s.Description != "" {
			param["description"] = s.Description
			s.Description = ""
		}
		if p.Location == "path" {
			param["required"] = true
		}
		params = append(params, param)
	}
	return params
}

// describeResponses describes the responses of o by status, and adds their schemas to schemas.
func describeResponses(o route.Route, schemas *schema.Builder) jsonObject {
	responses := jsonObject{}
	headers := jsonObject{"X-Request-Id": jsonObject{"$ref": "#/components/headers/RequestId"}}
	content := jsonObject{"application/json": jsonObject{"schema": schemas.For(o.ResponseType), "example": o.Response}}
	switch {
	case o.ContentType != "": // a file download
		content = jsonObject{o.ContentType: jsonObject{"schema": binarySchema}}
		for name, description := range map[string]string{
			"ETag":          "The file's SHA-256 checksum in hex. Send it in If-Match when you resume a download.",
			"Repr-Digest":   "The checksum of the whole file, in the format of RFC 9530.",
			"Accept-Ranges": "Always bytes, because you can request a byte range.",
			"Content-Range": "The byte range that a 206 response contains.",
		} {
			headers[name] = jsonObject{"description": description, "schema": jsonObject{"type": "string"}}
		}
	case o.HasETag:
		headers["ETag"] = jsonObject{
			"description": "The record's revision. Send it in If-Match to update the record only if it hasn't changed.",
			"schema":      jsonObject{"type": "string"},
		}
	}

	for _, status := range o.Statuses {
		responses[strconv.Itoa(status)] = jsonObject{
			"description": describeSuccess(o, status), "headers": headers,
			"content": content,
		}
	}
	for _, status := range append(slices.Clone(o.Errors), commonErrorStatuses...) {
		responses[strconv.Itoa(status)] = jsonObject{"$ref": fmt.Sprintf("#/components/responses/%d", status)}
	}
	return responses
}

// exampleProblem returns an example problem document for an HTTP status, for the OpenAPI document. It is built by the
// same code as real error responses.
func exampleProblem(status int) protocol.Problem {
	for code, s := range problem.StatusByCode {
		if s == status {
			p, _ := problem.New(bus.E(code, "in words for people"), "5f0c1f2e3d4c5b6a")
			return p
		}
	}

	if status == http.StatusRequestEntityTooLarge {
		p, _ := problem.New(problem.BodyTooLarge(64<<10), "5f0c1f2e3d4c5b6a")
		return p
	}
	// What remains is 429, which has no error code of its own.
	p, _ := problem.New(throttle.TooManyRequests(time.Second, "key", throttle.Rate{PerSecond: 50, Burst: 200}, "UNIBUS_RATE_KEY"), "5f0c1f2e3d4c5b6a") // 50 requests per second, in bursts of up to 200
	return p
}
