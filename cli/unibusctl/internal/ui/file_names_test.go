package ui

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestRefusedFileNameComesWithAnother(t *testing.T) {
	request := httptest.NewRequest(http.MethodPut, "/", nil)
	request.SetPathValue("room", "ops")
	request.SetPathValue("name", "-rf")
	response := httptest.NewRecorder()
	fileHandler(nil)(response, request)
	if body := response.Body.String(); response.Code != http.StatusBadRequest || !strings.Contains(body, `"other_name":"rf"`) {
		t.Errorf("%d %s", response.Code, body)
	}
}
