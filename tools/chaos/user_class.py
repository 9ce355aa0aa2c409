"""The to-do list of the runs. Unlike with a recipe, the nodes check their replays of it."""

from liferaft.recipes.todo import TodoList


class UserTodoList(TodoList):
    """A subclass of a recipe counts as a user's class."""
