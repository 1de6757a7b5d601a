# The configuration of check_terraform.py.

variable "endpoint" {
  type = string
}

variable "visibility_timeout" {
  type = number
}

variable "receives" {
  type = number
}

variable "tags" {
  type = map(string)
}

locals {
  region     = "eu-central-1"
  arn_prefix = "arn:aws:sqs:${local.region}:123456789012"
}

provider "aws" {
  region = local.region

  # Each of these checks would call another service of AWS.
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_requesting_account_id  = true

  endpoints {
    sqs = var.endpoint
  }
}

# A FIFO queue with what terraform-aws-modules/sqs sets by default for `create_dlq = true`: encryption,
# and both policies as resources of their own.

resource "aws_sqs_queue" "orders" {
  name                        = "orders.fifo"
  fifo_queue                  = true
  content_based_deduplication = true
  sqs_managed_sse_enabled     = true
  visibility_timeout_seconds  = var.visibility_timeout
  tags                        = var.tags
}

resource "aws_sqs_queue" "failed_orders" {
  name                    = "failed-orders.fifo"
  fifo_queue              = true
  sqs_managed_sse_enabled = true
}

resource "aws_sqs_queue_redrive_policy" "orders" {
  queue_url = aws_sqs_queue.orders.url
  redrive_policy = jsonencode({
    deadLetterTargetArn = aws_sqs_queue.failed_orders.arn
    maxReceiveCount     = var.receives
  })
}

resource "aws_sqs_queue_redrive_allow_policy" "failed_orders" {
  queue_url = aws_sqs_queue.failed_orders.url
  redrive_allow_policy = jsonencode({
    redrivePermission = "byQueue"
    sourceQueueArns   = [aws_sqs_queue.orders.arn]
  })
}

# A standard queue whose policies spell out ARNs, with the user's own region and account.

resource "aws_sqs_queue" "emails" {
  name                       = "emails"
  receive_wait_time_seconds  = 20
  visibility_timeout_seconds = var.visibility_timeout
  tags                       = var.tags
  redrive_policy = jsonencode({
    deadLetterTargetArn = "${local.arn_prefix}:${aws_sqs_queue.failed_emails.name}"
    maxReceiveCount     = var.receives
  })
}

resource "aws_sqs_queue" "failed_emails" {
  name                      = "failed-emails"
  message_retention_seconds = 1209600
}

resource "aws_sqs_queue_redrive_allow_policy" "failed_emails" {
  queue_url = aws_sqs_queue.failed_emails.url
  redrive_allow_policy = jsonencode({
    redrivePermission = "byQueue"
    sourceQueueArns   = ["${local.arn_prefix}:emails"]
  })
}
