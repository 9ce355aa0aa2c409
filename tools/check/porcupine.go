// This program checks the key-value histories of tools.chaos with Porcupine, so that the result
// does not depend on our own checker. README.md in this directory says how to build and run it.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// An event is one line of a history. A missing key has the empty string as its value.
type event struct {
	Process  int    `json:"process"`
	Type     string `json:"type"`
	Function string `json:"f"`
	Key      string `json:"key"`
	Value    string `json:"value"`
}

// register is the model of one key. The input of an operation is the event that invoked it.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(stored, input, result any) (bool, any) {
		if call := input.(event); call.Function == "put" {
			return true, call.Value
		}
		return result == stored, stored
	},
}

// read returns the operations of each key. The position of an event in the file is its time.
func read(file io.Reader) (map[string][]porcupine.Operation, error) {
	keys := map[string][]porcupine.Operation{}
	unanswered := map[int]porcupine.Operation{}
	decoder := json.NewDecoder(file)
	for line := int64(1); ; line++ {
		var next event
		if err := decoder.Decode(&next); err == io.EOF {
			break
		} else if err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		operation, isWaiting := unanswered[next.Process]
		switch {
		case next.Function != "get" && next.Function != "put":
			return nil, fmt.Errorf("line %d: %q is neither get nor put", line, next.Function)
		case next.Type == "invoke" && !isWaiting:
			unanswered[next.Process] = porcupine.Operation{Input: next, Call: line}
		case next.Type == "ok" && isWaiting:
			delete(unanswered, next.Process)
			operation.Output = next.Value
			operation.Return = line
			key := operation.Input.(event).Key
			keys[key] = append(keys[key], operation)
		default:
			return nil, fmt.Errorf("line %d: unexpected %q", line, next.Type)
		}
	}
	// An unanswered put may take effect at any later time. An unanswered get shows nothing.
	for _, operation := range unanswered {
		if call := operation.Input.(event); call.Function == "put" {
			operation.Return = math.MaxInt64
			keys[call.Key] = append(keys[call.Key], operation)
		}
	}
	return keys, nil
}

// withLostWrite returns a copy in which a get finds nothing although a put has been acknowledged.
// It returns nil if no get follows a put.
func withLostWrite(operations []porcupine.Operation) []porcupine.Operation {
	firstAcknowledged := int64(math.MaxInt64)
	for index, operation := range operations {
		if operation.Input.(event).Function == "put" {
			firstAcknowledged = min(firstAcknowledged, operation.Return)
		} else if operation.Call > firstAcknowledged {
			falsified := slices.Clone(operations)
			falsified[index].Output = ""
			return falsified
		}
	}
	return nil
}

// check prints the result for a linearizable history, and returns an error for any other.
func check(path string, timeout time.Duration) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	keys, err := read(file)
	if err != nil {
		return err
	}
	count := 0
	controls := 0
	for key, operations := range keys {
		switch porcupine.CheckOperationsTimeout(register, operations, timeout) {
		case porcupine.Illegal:
			return fmt.Errorf("key %q is not linearizable", key)
		case porcupine.Unknown:
			return fmt.Errorf("key %q was not decided in time; raise -timeout", key)
		}
		count += len(operations)
		// A mistake in this program could make Porcupine accept every history.
		if falsified := withLostWrite(operations); falsified != nil {
			if porcupine.CheckOperationsTimeout(register, falsified, timeout) != porcupine.Illegal {
				return fmt.Errorf("a falsified read of key %q was not detected", key)
			}
			controls++
		}
	}
	if controls == 0 {
		return errors.New("no get follows an acknowledged put, so the history proves nothing")
	}
	fmt.Printf("%s: %d operations are linearizable; %d falsified reads were detected\n",
		path, count, controls)
	return nil
}

func main() {
	timeout := flag.Duration("timeout", 5*time.Minute, "the time limit for one key")
	flag.Parse()
	if flag.NArg() == 0 {
		fmt.Fprintln(os.Stderr, "usage: porcupine [-timeout DURATION] HISTORY...")
		os.Exit(2)
	}
	status := 0
	for _, path := range flag.Args() {
		if err := check(path, *timeout); err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", path, err)
			status = 1
		}
	}
	os.Exit(status)
}
