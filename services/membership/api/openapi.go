package api

import (
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
)

// operations returns all routes below /v1, in the order of the documentation.
func operations() []operation {
	return slices.Concat(
		userOperations(), loginOperations(), connectionOperations(), inviteOperations(), roomOperations(), presenceOperations(),
		appAccountOperations(), appStatsOperations(), responderOperations(), queueOperations(), consumerOperations(), queueSettingsOperations(),
		workloadOperations(),
		accessRequestOperations(), hookOperations(), forwarderOperations(), keyOperations(), blobOperations(), ssoOperations(),
		auditOperations(), clusterOperations(), batchOperations(),
		diagnosisOperations(),
	)
}

// notFoundNote ends the description of a route about a room.
const notFoundNote = "A non-member gets 404, as for an unknown room."

// commonErrorStatuses lists the errors that every operation can return.
var commonErrorStatuses = []int{
	http.StatusBadRequest, http.StatusUnauthorized, http.StatusRequestEntityTooLarge, http.StatusTooManyRequests,
	http.StatusInternalServerError, http.StatusServiceUnavailable,
}

var statusDescriptions = map[int]string{
	http.StatusOK:                           "Done, or nothing had to be changed.",
	http.StatusCreated:                      "Created.",
	http.StatusAccepted:                     "Committed, but not confirmed: a service may still use the old state. Repeat the request to confirm it.",
	http.StatusBadRequest:                   "The request is invalid. Repeating it cannot help.",
	http.StatusUnauthorized:                 "The caller is unknown. The response is the same for every path, method and cause.",
	http.StatusForbidden:                    "The caller is known, but may not do this.",
	http.StatusNotFound:                     "It does not exist, or the caller may not see it.",
	http.StatusPartialContent:               "A range of the file.",
	http.StatusRequestedRangeNotSatisfiable: "The file has no such range. Content-Range contains its size.",
	http.StatusConflict:                     "The state has changed, or does not allow this.",
	http.StatusRequestEntityTooLarge:        "The body exceeds the route's limit: 64 KiB for most.",
	http.StatusTooManyRequests:              "Too many requests from this key or address.",
	http.StatusInternalServerError:          "An error of the service. The log has the details.",
	http.StatusServiceUnavailable:           "The node cannot serve the request now: it has no quorum, has no lease, or is overloaded. If Unibus-Effect is none, nothing was changed.",
}

// jsonObject is a JSON object. encoding/json sorts its keys.
type jsonObject map[string]any

// buildOpenAPI returns the OpenAPI document as JSON. It is generated from the same table of operations as the router.
func buildOpenAPI(version string) []byte {
	schemas := &schemaBuilder{components: map[string]*schema{}}
	problem := schemas.schemaFor(reflect.TypeFor[bus.Problem]())

	// The error responses are shared by all operations.
	responses := jsonObject{}
	for status, text := range statusDescriptions {
		if status < http.StatusBadRequest {
			continue
		}
		headers := jsonObject{"X-Request-Id": jsonObject{"$ref": "#/components/headers/RequestId"}}
		switch status {
		case http.StatusServiceUnavailable, http.StatusTooManyRequests:
			headers[bus.EffectHeader] = jsonObject{
				"description": "none: nothing was changed, and the client may ask another node.",
				"schema":      enumSchema("", bus.EffectNone),
			}
			headers["Retry-After"] = jsonObject{"description": "Seconds.", "schema": jsonObject{"type": "integer", "minimum": 1}}
		case http.StatusUnauthorized:
			headers["WWW-Authenticate"] = jsonObject{"schema": jsonObject{"type": "string"}}
			headers[bus.HostStatusHeader] = jsonObject{
				"description": "unknown: the API does not accept the Host of the request. changed: the Host differs from the one in " + bus.RequestedHostHeader + ".",
				"schema":      enumSchema("", bus.HostUnknown, bus.HostChanged),
			}
		}
		responses[strconv.Itoa(status)] = jsonObject{
			"description": text, "headers": headers,
			"content": jsonObject{"application/problem+json": jsonObject{"schema": problem, "example": exampleProblem(status)}},
		}
	}

	paths := jsonObject{}
	for _, o := range operations() {
		if paths[o.path] == nil {
			paths[o.path] = jsonObject{}
		}
		paths[o.path].(jsonObject)[strings.ToLower(o.method)] = o.openAPIOperation(schemas)
	}

	// The health probes and other public routes aren't in the table.
	for path, summary := range map[string]string{
		"/healthz": "Whether this node may serve",
		"/livez":   "Whether the process is running", "/readyz": "The result of each check of /healthz",
	} {
		probe := jsonObject{
			"description": "Yes.",
			"content":     jsonObject{"application/json": jsonObject{"schema": jsonObject{"type": "object"}}},
		}
		get := jsonObject{
			"operationId": path[1:], "tags": []string{"probes"}, "summary": summary,
			"security": []jsonObject{}, "responses": jsonObject{"200": probe},
		}
		if path != "/livez" {
			get["responses"].(jsonObject)["503"] = jsonObject{"description": "No.", "content": probe["content"]}
		}
		paths[path] = jsonObject{"get": get}
	}
	paths[ssoPath] = ssoOfferOpenAPI(schemas)
	paths[bus.WebSocketPath] = webSocketOpenAPI()

	doc := jsonObject{
		"openapi": "3.1.0",
		"info": jsonObject{
			"title": "unibus membership API", "version": version,
			"description": "Users, invites, rooms, members and the audit log of a unibus cluster. Every request is signed (RFC 9421, profile unibus-v1) and valid only once. Responses may get more fields; ignore unknown ones.",
		},
		"servers":  []jsonObject{{"url": "/"}},
		"security": []jsonObject{{"signature": []string{}}},
		"tags": []jsonObject{
			{"name": "users"},
			{"name": "connections"},
			{"name": "invites"},
			{"name": "sso"},
			{"name": "rooms"},
			{"name": "hooks"},
			{"name": "forwards"},
			{"name": "keys"},
			{"name": "blobs"},
			{"name": "audit"},
			{"name": "cluster"},
			{"name": "probes"},
		},
		"paths": paths,
		"components": jsonObject{
			"schemas": schemas.components, "responses": responses,
			"headers": jsonObject{"RequestId": jsonObject{
				"description": "Id of the request in the log and the audit log.",
				"schema":      jsonObject{"type": "string"},
			}},
			"securitySchemes": jsonObject{"signature": jsonObject{
				"type": "apiKey", "in": "header", "name": "Signature",
				"description": "With Signature-Input and Content-Digest: RFC 9421, profile unibus-v1. See docs/design/protocol.md, section 7.1.",
			}},
		},
	}

	out, err := json.MarshalIndent(doc, "", "  ")
	if err != nil {
		// This can happen only at startup, and would then fail every test too.
		panic(fmt.Sprintf("api: the documentation cannot be written: %v", err))
	}
	return append(out, '\n')
}

// binarySchema is the schema of a body that is not JSON.
var binarySchema = jsonObject{"type": "string", "format": "binary"}

// openAPIOperation returns the OpenAPI description of o. It adds the schemas of o's response types to schemas.
func (o *operation) openAPIOperation(schemas *schemaBuilder) jsonObject {
	doc := jsonObject{"operationId": o.id, "tags": []string{o.tag}, "summary": o.summary}
	if o.detail != "" {
		doc["description"] = o.detail
	}

	var params []jsonObject
	for _, p := range o.shape.params {
		s := *p.schema // a copy, because the description moves from the schema to the parameter
		param := jsonObject{"name": p.name, "in": p.location, "schema": &s}
		if s.Description != "" {
			param["description"] = s.Description
			s.Description = ""
		}
		if p.location == "path" {
			param["required"] = true
		}
		params = append(params, param)
	}
	if params != nil {
		doc["parameters"] = params
	}

	if o.shape.body != nil {
		content := jsonObject{"schema": o.shape.body}
		if o.body != nil {
			content["example"] = o.body
		}
		doc["requestBody"] = jsonObject{"required": true, "content": jsonObject{"application/json": content}}
	}
	if o.streamsBody {
		doc["requestBody"] = jsonObject{
			"required": true,
			"content":  jsonObject{contentTypeBinary: jsonObject{"schema": binarySchema}},
		}
	}

	responses := jsonObject{}
	headers := jsonObject{"X-Request-Id": jsonObject{"$ref": "#/components/headers/RequestId"}}
	content := jsonObject{"application/json": jsonObject{"schema": schemas.schemaFor(o.responseType), "example": o.response}}
	switch {
	case o.contentType != "": // a file download
		content = jsonObject{o.contentType: jsonObject{"schema": binarySchema}}
		for name, description := range map[string]string{
			"ETag": "The SHA-256 in hex, for If-Match.", "Repr-Digest": "Digest of the whole file (RFC 9530).",
			"Accept-Ranges": "bytes", "Content-Range": "With 206.",
		} {
			headers[name] = jsonObject{"description": description, "schema": jsonObject{"type": "string"}}
		}
	case o.hasETag:
		headers["ETag"] = jsonObject{"description": "The revision, for If-Match.", "schema": jsonObject{"type": "string"}}
	}

	for _, status := range o.statuses {
		responses[strconv.Itoa(status)] = jsonObject{
			"description": statusDescriptions[status], "headers": headers,
			"content": content,
		}
	}
	for _, status := range append(slices.Clone(o.errors), commonErrorStatuses...) {
		responses[strconv.Itoa(status)] = jsonObject{"$ref": fmt.Sprintf("#/components/responses/%d", status)}
	}
	doc["responses"] = responses
	return doc
}
