module millrace.dev/tests/jms

go 1.27

require github.com/Azure/go-amqp v1.7.0
