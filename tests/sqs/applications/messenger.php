<?php
// The application of check_symfony.py. `send` dispatches the numbers on its input, and `work` handles them.

declare(strict_types=1);

require 'Symfony/Component/EventDispatcher/autoload.php';
require 'Symfony/Component/Messenger/Bridge/AmazonSqs/autoload.php';

use Psr\Container\ContainerInterface;
use Symfony\Component\EventDispatcher\EventDispatcher;
use Symfony\Component\Messenger\Bridge\AmazonSqs\Transport\AmazonSqsTransportFactory;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\EventListener\SendFailedMessageForRetryListener;
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\MessageBus;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Retry\MultiplierRetryStrategy;
use Symfony\Component\Messenger\Transport\Serialization\PhpSerializer;
use Symfony\Component\Messenger\Transport\TransportInterface;
use Symfony\Component\Messenger\Worker;
use Symfony\Contracts\Service\ServiceLocatorTrait;

final readonly class Task
{
    public function __construct(public int $number)
    {
    }
}

final class Services implements ContainerInterface
{
    use ServiceLocatorTrait;
}

function handle(Task $task): void
{
    static $failed = [];
    if ($task->number % 10 === 0 && !isset($failed[$task->number])) {
        $failed[$task->number] = true;
        echo "failed $task->number\n";
        throw new RuntimeException('the first attempt fails');
    }
    echo "done $task->number\n";
}

function send(TransportInterface $transport): void
{
    while (($line = fgets(STDIN)) !== false) {
        $transport->send(new Envelope(new Task((int) $line)));
    }
}

// Wires what `messenger:consume` uses with the framework's default settings.
function work(TransportInterface $transport): void
{
    $events = new EventDispatcher();
    $events->addSubscriber(new SendFailedMessageForRetryListener(
        new Services(['tasks' => fn () => $transport]),
        new Services(['tasks' => fn () => new MultiplierRetryStrategy()]),
    ));

    $bus = new MessageBus([new HandleMessageMiddleware(new HandlersLocator([Task::class => [handle(...)]]))]);
    new Worker(['tasks' => $transport], $bus, $events)->run();
}

$transport = new AmazonSqsTransportFactory()->createTransport(getenv('MESSENGER_TRANSPORT_DSN'), [], new PhpSerializer());
match ($argv[1]) {
    'send' => send($transport),
    'work' => work($transport),
};
